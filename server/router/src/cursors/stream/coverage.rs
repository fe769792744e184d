//! The collections that a change stream covers.

use crate::{address::Address, collection::options_of, target::Target};
use millpond_metadata::catalog::{Catalog, Collection, DROPPED, Hold, Namespace, STAGING, Topic};
use millpond_query::{Code, Error, ResumeToken, TokenKind};

/// The databases whose changes are not reported.
const INTERNAL: [&str; 5] = ["admin", "config", "local", STAGING, DROPPED];

/// Stands for the collection in the token of `dropDatabase`, which follows the drops of its time.
pub(super) const WHOLE_DATABASE: [u8; 16] = [0xff; 16];

/// The names that a stream watches.
#[derive(Clone, Debug)]
pub(crate) enum Coverage {
    Collection(Namespace),
    Database(String),
    Cluster,
}

impl Coverage {
    /// Returns the coverage of an aggregation of a collection, or of its whole database.
    pub(crate) fn new(
        database: &str,
        collection: Option<&Namespace>,
        is_cluster_wide: bool,
    ) -> Result<Self, Error> {
        match collection {
            None if is_cluster_wide && database == "admin" => Ok(Self::Cluster),
            _ if is_cluster_wide => {
                let message =
                    "'allChangesForCluster' requires {aggregate: 1} on the database admin";
                Err(Error::new(Code::INVALID_OPTIONS, message))
            }
            None if !INTERNAL.contains(&database) => Ok(Self::Database(database.to_owned())),
            Some(name) if Self::Cluster.contains(name) => Ok(Self::Collection(name.clone())),
            _ => {
                let message = "internal databases and system collections have no change streams";
                Err(Error::new(Code::INVALID_NAMESPACE, message))
            }
        }
    }

    pub(crate) fn is_one_collection(&self) -> bool {
        matches!(self, Self::Collection(_))
    }

    /// Whether the event with this token is the last before the stream is invalidated.
    pub(super) fn ends_with(&self, token: &ResumeToken) -> bool {
        token.kind == TokenKind::Removal
            && match self {
                Self::Collection(_) => true,
                Self::Database(_) => token.collection == WHOLE_DATABASE,
                Self::Cluster => false,
            }
    }

    pub(super) fn contains_database(&self, database: &str) -> bool {
        match self {
            Self::Collection(_) => false,
            Self::Database(only) => only == database,
            Self::Cluster => !INTERNAL.contains(&database),
        }
    }

    pub(super) fn contains(&self, name: &Namespace) -> bool {
        match self {
            Self::Collection(only) => only == name,
            _ => {
                self.contains_database(name.database()) && !name.collection().starts_with("system.")
            }
        }
    }

    /// Whether a collection is watched. A view has no changes.
    pub(super) fn covers(&self, collection: &Collection) -> bool {
        self.contains(&collection.namespace) && !options_of(collection).contains_key("viewOn")
    }

    /// Returns the shards of the covered collections.
    pub(crate) fn shards(&self, catalog: &Catalog) -> Vec<Address> {
        let of_topic = |topic: &Topic| {
            let covered = Target::of(topic).filter(|it| self.covers(&it.collection));
            let covered = covered.filter(|_| catalog.hold_of(topic) != Hold::Locked);
            Vec::from_iter(covered.iter().flat_map(Target::shards))
        };
        match self {
            Self::Collection(name) => {
                catalog.collection(name).into_iter().flat_map(of_topic).collect()
            }
            _ => catalog.topics().flat_map(of_topic).collect(),
        }
    }
}
