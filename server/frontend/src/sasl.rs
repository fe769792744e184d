//! SASL mechanisms and the state of an exchange, which [`crate::login`] advances.

use millpond_metadata::security::{Mechanism, Scram};
use millpond_runtime::TransportSecurity;

/// SASL name of the PLAIN mechanism.
pub(crate) const PLAIN: &str = "PLAIN";

/// Authentication state of a connection.
#[derive(Debug, Default)]
pub(crate) enum Login {
    /// Authentication has not started.
    #[default]
    Initial,
    /// The client has chosen a mechanism.
    Chosen(SaslMechanism),
    /// A SCRAM challenge has been sent.
    Challenged(Box<Scram>),
    /// Authentication failed.
    Refused,
    /// Authentication succeeded.
    Done,
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaslMechanism {
    /// PLAIN: the client sends its password.
    Plain,
    /// SCRAM: the client proves that it knows the password.
    Scram(Mechanism),
}

impl SaslMechanism {
    /// Returns the SASL name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Plain => PLAIN,
            Self::Scram(mechanism) => mechanism.name(),
        }
    }

    /// Returns the mechanisms available on a connection. PLAIN requires TLS.
    pub(crate) fn all(transport: TransportSecurity) -> impl Iterator<Item = Self> {
        let plain = (transport != TransportSecurity::Plain).then_some(Self::Plain);
        Mechanism::ALL.into_iter().map(Self::Scram).chain(plain)
    }
}
