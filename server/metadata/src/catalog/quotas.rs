//! Quotas per client id, per user, and per user and client id.

use super::{Catalog, CatalogError, Plan, Quota, QuotaEntity, names, records};
use crate::security::USER_BYTES_MAX;
use millpond_wire::messages::AlterQuota;

/// Maximum number of quotas.
pub const QUOTAS_MAX: usize = 10_000;
/// Longest client id of a quota, in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 255;

/// Converts a quota to its wire representation.
#[must_use]
pub fn to_wire(entity: &QuotaEntity, quota: Quota) -> AlterQuota {
    AlterQuota {
        client_id: entity.client.clone().unwrap_or_default(),
        produce_bytes_per_s: quota.produce_bytes_per_s,
        fetch_bytes_per_s: quota.fetch_bytes_per_s,
        user: entity.user.clone(),
        all_clients: entity.client.is_none(),
    }
}

impl Catalog {
    /// All quotas.
    pub fn quotas(&self) -> impl Iterator<Item = (&QuotaEntity, Quota)> {
        self.quotas.iter().map(|(entity, quota)| (entity, *quota))
    }

    /// Returns the quota set for exactly this entity, or an unlimited one.
    #[must_use]
    pub fn quota(&self, entity: &QuotaEntity) -> Quota {
        self.quotas.get(entity).copied().unwrap_or_default()
    }

    /// Plans setting or removing a quota.
    pub fn plan_quota(&self, request: &AlterQuota) -> Result<Plan, CatalogError> {
        let entity = QuotaEntity::from(request);
        if request.client_id.len() > CLIENT_ID_BYTES_MAX {
            return Err(CatalogError::BadClientId {
                len: request.client_id.len(),
                max: CLIENT_ID_BYTES_MAX,
            });
        }
        // As in Kafka, a quota can be set before the user exists.
        if let Some(user) = entity
            .user
            .as_ref()
            .filter(|user| user.len() > USER_BYTES_MAX || user.chars().any(char::is_control))
        {
            let why =
                format!("a name has at most {USER_BYTES_MAX} bytes, and no control characters");
            return Err(CatalogError::BadUser { name: names::shorten(user), why });
        }
        let quota = Quota {
            produce_bytes_per_s: request.produce_bytes_per_s,
            fetch_bytes_per_s: request.fetch_bytes_per_s,
        };
        let current = self.quota(&entity);
        if current == quota {
            return Ok(Plan { records: Vec::new(), topic: None });
        }
        if current.is_unlimited() && self.quotas.len() >= QUOTAS_MAX {
            return Err(CatalogError::Full {
                what: "quotas",
                count: self.quotas.len(),
                max: QUOTAS_MAX,
            });
        }
        Ok(Plan { records: vec![records::quota(&entity, quota)], topic: None })
    }

    /// Stores the quota of an entity, or removes it if it is unlimited.
    pub(super) fn put_quota(&mut self, entity: &QuotaEntity, quota: Quota) {
        if quota.is_unlimited() {
            self.quotas.remove(entity);
        } else {
            self.quotas.insert(entity.clone(), quota);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(user: Option<&str>, client: Option<&str>) -> AlterQuota {
        let entity = QuotaEntity { user: user.map(Into::into), client: client.map(Into::into) };
        to_wire(&entity, Quota { produce_bytes_per_s: 7, fetch_bytes_per_s: 0 })
    }

    fn apply(catalog: &mut Catalog, request: &AlterQuota) {
        for record in catalog.plan_quota(request).expect("valid request").records {
            catalog.apply(&record.key, record.value.as_deref()).expect("planned record applies");
            catalog.check();
        }
    }

    #[test]
    fn quotas_are_stored_per_entity() {
        let mut catalog = Catalog::default();
        let names = [None, Some(""), Some("ann"), Some("a/\"b\"")];
        let all: Vec<AlterQuota> = names
            .iter()
            .flat_map(|user| names.iter().map(move |client| (*user, *client)))
            .filter(|(user, client)| user.is_some() || client.is_some())
            .map(|(user, client)| request(user, client))
            .collect();
        for one in &all {
            assert_eq!(
                to_wire(
                    &QuotaEntity::from(one),
                    Quota { produce_bytes_per_s: 7, fetch_bytes_per_s: 0 }
                ),
                *one
            );
            apply(&mut catalog, one);
        }
        assert_eq!(catalog.quotas().count(), all.len());
        for one in &all {
            assert!(
                !catalog.plan_quota(one).expect("valid request").changes(),
                "already set: {one:?}"
            );
            apply(&mut catalog, &AlterQuota { produce_bytes_per_s: 0, ..one.clone() });
        }
        assert_eq!(catalog.quotas().count(), 0);
    }

    #[test]
    fn invalid_entity_names_are_rejected() {
        let catalog = Catalog::default();
        let long = "x".repeat(CLIENT_ID_BYTES_MAX + 1);
        for (user, client) in
            [(None, Some(&*long)), (Some(&*long), None), (Some("a\0b"), Some("c"))]
        {
            catalog.plan_quota(&request(user, client)).expect_err("invalid name");
        }
    }
}
