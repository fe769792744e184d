//! Why a repository cannot be used.

/// The result of an operation on a repository.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a repository cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A request has failed, and may succeed later. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
    /// An object does not exist.
    #[error("the object {0} is missing from the repository")]
    Missing(String),
    /// An object that was to be created exists.
    #[error("the object {0} exists already")]
    Exists(String),
    /// An object differs from what was written.
    #[error("the object {name} of the repository is damaged: {why}")]
    Damaged {
        /// The object.
        name: String,
        /// What is wrong with it.
        why: String,
    },
    /// The key is not the repository's.
    #[error("the key does not fit the repository: use the key file that it was created with")]
    WrongKey,
    /// The request cannot succeed, for this reason.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    pub(crate) fn damaged(name: &str, why: impl ToString) -> Self {
        Self::Damaged { name: name.into(), why: why.to_string() }
    }
}

/// Formats milliseconds since 1970 as RFC 3339, in UTC.
#[must_use]
pub fn show_time(ms: i64) -> String {
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| ms.to_string(), |it| format!("{it:.3}"))
}
