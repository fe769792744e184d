//! A quota and the entity that it applies to.

use millpond_wire::messages::AlterQuota;

/// Limits in bytes per second and core; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Bytes per second that may be produced.
    pub produce_bytes_per_s: u64,
    /// Bytes per second that may be fetched.
    pub fetch_bytes_per_s: u64,
}

impl Quota {
    /// Returns whether neither rate is limited.
    #[must_use]
    pub fn is_unlimited(self) -> bool {
        self == Self::default()
    }
}

/// The entity that a quota applies to: a client id, a user, or both. At least one is set. An empty
/// name denotes the default entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaEntity {
    /// The user, if the quota is per user.
    pub user: Option<String>,
    /// The client id. If `None`, all clients of the user share the quota.
    pub client: Option<String>,
}

impl QuotaEntity {
    /// Returns the entity for a client id, regardless of user.
    #[must_use]
    pub fn client(client: &str) -> Self {
        Self { user: None, client: Some(client.to_owned()) }
    }
}

impl From<&AlterQuota> for QuotaEntity {
    fn from(request: &AlterQuota) -> Self {
        let of_all = request.user.is_some() && request.all_clients;
        Self { user: request.user.clone(), client: (!of_all).then(|| request.client_id.clone()) }
    }
}
