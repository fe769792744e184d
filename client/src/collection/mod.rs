//! Collections of documents, with the methods of the `mongodb` crate.
//!
//! ```no_run
//! use millpond_client::{Client, bson::doc};
//!
//! #[derive(Debug, serde::Serialize, serde::Deserialize)]
//! struct Order {
//!     item: String,
//!     quantity: i32,
//! }
//!
//! # async fn example() -> millpond_client::Result<()> {
//! let client = Client::connect("localhost").await?;
//! let orders = client.collection::<Order>("shop.orders");
//! orders.insert_one(Order { item: "tea".into(), quantity: 1 }).await?;
//! orders.update_one(doc! {"item": "tea"}, doc! {"$inc": {"quantity": 2}}).await?;
//!
//! let mut largest = orders.find(doc! {}).sort(doc! {"quantity": -1}).limit(10).await?;
//! while let Some(order) = largest.try_next().await? {
//!     println!("{order:?}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A write returns once a majority of the replicas has synced it. When a server fails, operations
//! continue on another one until the [API timeout](crate::ClientBuilder::api_timeout):
//!
//! | operation | after a lost reply |
//! |---|---|
//! | inserts, and writes of one document | retried; the write takes effect once |
//! | queries | retried |
//! | `update_many`, `delete_many`, `drop`, `$out`, `$merge` | fails with [`Effect::Unknown`] |
//! | a later batch of a [`Cursor`] | fails; no document is skipped silently |
//!
//! [`Client::transaction`] changes several documents, and appends records to topics, atomically.
//! [`Client::project`] does that exactly once for each record of a topic.
//!
//! A command that runs longer than the [request timeout](crate::ClientBuilder::request_timeout)
//! counts as a lost reply. Dropping the future of a write does not undo the write.
//!
//! [`Effect::Unknown`]: crate::Effect::Unknown

mod builder;
mod command;
mod cursor;
mod find;
mod find_and_modify;
mod insert;
mod pinned;
mod projection;
mod raw_write;
mod reply;
mod transaction;
mod update;

pub use cursor::Cursor;
pub use find::{Aggregate, CountDocuments, Find, FindOne};
pub use find_and_modify::{FindOneAndDelete, FindOneAndUpdate, ReturnDocument};
pub use insert::{InsertMany, InsertManyResult, InsertOneResult};
pub use raw_write::WriteResult;
pub use transaction::Transaction;
pub use update::{Delete, DeleteResult, Update, UpdateModifications, UpdateResult};

use crate::{client::Client, error::Result};
use bson::{Document, doc};
use command::{Access, Target};
use std::{fmt, marker::PhantomData, time::SystemTime};

/// A collection whose documents are serialized from and deserialized to `T`. Cheap to clone.
///
/// Methods with options return a builder: set the options, then await it.
pub struct Collection<T = Document> {
    target: Target,
    document: PhantomData<fn() -> T>,
}

impl Client {
    /// Returns the collection `database.collection`, which the first insert or upsert creates.
    ///
    /// Sends no request. If the name is invalid, each operation fails.
    #[must_use]
    pub fn collection<T>(&self, namespace: &str) -> Collection<T> {
        Collection { target: Target::new(self, namespace), document: PhantomData }
    }

    /// Runs a MongoDB command that [`Collection`] has no method for, and returns its whole reply.
    ///
    /// # Errors
    /// If the reply has `ok: 0` or is lost. Its `writeErrors` are not checked.
    pub async fn run_command(&self, database: &str, command: Document) -> Result<Document> {
        let target = Target::new(self, &format!("{database}.$cmd"));
        target.run(Access::WriteMany, &command).await?.fields()
    }
}

impl<T> Collection<T> {
    /// Returns the name without the database.
    #[must_use]
    pub fn name(&self) -> &str {
        self.target.name()
    }

    /// Returns the same collection with another type of document, for example for a projection.
    #[must_use]
    pub fn clone_with_type<U>(&self) -> Collection<U> {
        Collection { target: self.target.clone(), document: PhantomData }
    }

    /// Returns the collection as it was at `time`, to the millisecond. Writes to it fail.
    ///
    /// Queries fail with `SnapshotTooOld` if the time has left the collection's history, which is seven
    /// days by default. Beyond a minute they use no index except that of `_id`.
    #[must_use]
    pub fn at(&self, time: SystemTime) -> Self {
        Self { target: self.target.at(time), document: PhantomData }
    }

    /// Deletes the collection and its topic, if they exist.
    pub async fn drop(&self) -> Result<()> {
        self.target.run(Access::WriteMany, &doc! {"drop": self.name()}).await.map(drop)
    }
}

impl<T> Clone for Collection<T> {
    fn clone(&self) -> Self {
        self.clone_with_type()
    }
}

impl<T> fmt::Debug for Collection<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Collection").field(&self.target.namespace()).finish()
    }
}
