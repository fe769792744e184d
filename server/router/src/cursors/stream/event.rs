//! The events of a change stream, and their form for clients.

use crate::collection::{options_of, shard_key_of};
use millpond_bson::{Document, DocumentBuilder, Timestamp, Value, ValueRef, doc};
use millpond_metadata::catalog::{Collection, Namespace};
use millpond_query::{Error, ResumeToken, pipeline::ChangeStream};
use millpond_shard::{Changed, CommitTime};
use std::sync::Arc;

/// Memory of an event besides its documents, in bytes.
const OVERHEAD_BYTES: usize = 256;

/// An event that has not been delivered.
pub(super) enum Event {
    /// A change of a document.
    Document(Arc<Collection>, Changed),
    /// A change of a collection as a whole.
    Collection {
        operation: &'static str,
        namespace: Namespace,
        /// The new name after a rename.
        to: Option<Namespace>,
        /// The `operationDescription` of an expanded event.
        description: Option<Document>,
    },
    /// The drop of this database.
    DropDatabase(String),
    /// The end of the stream.
    Invalidate,
}

impl Event {
    pub(super) fn notice(operation: &'static str, of: &Collection, description: Document) -> Self {
        let (namespace, description) = (of.namespace.clone(), Some(description));
        Self::Collection { operation, namespace, to: None, description }
    }

    pub(super) fn drop(namespace: Namespace) -> Self {
        Self::Collection { operation: "drop", namespace, to: None, description: None }
    }

    pub(super) fn rename(namespace: Namespace, to: Namespace) -> Self {
        let description = Some(doc! {"to": describe_name(&to)});
        Self::Collection { operation: "rename", namespace, to: Some(to), description }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Document(_, changed) => OVERHEAD_BYTES + changed.memory_bytes(),
            Self::Collection { description: Some(it), .. } => OVERHEAD_BYTES + it.byte_len(),
            _ => OVERHEAD_BYTES,
        }
    }

    /// Returns the event as MongoDB's drivers expect it. `id` is the form of `token` for clients.
    pub(super) fn render(
        &self,
        token: &ResumeToken,
        id: &Document,
        stream: &ChangeStream,
    ) -> Result<Document, Error> {
        let (time, mut event) = (CommitTime(token.time), DocumentBuilder::new());
        let (operation, namespace) = match self {
            Self::Document(of, changed) => (changed.operation(), Some(&of.namespace)),
            Self::Collection { operation, namespace, .. } => (*operation, Some(namespace)),
            Self::DropDatabase(_) => ("dropDatabase", None),
            Self::Invalidate => ("invalidate", None),
        };
        event.append("_id", id).append("operationType", operation);
        event.append("clusterTime", Timestamp::from(time));
        let uuid =
            namespace.filter(|_| stream.is_expanded()).map(|_| Value::uuid(token.collection));
        event.append_some("collectionUUID", uuid).append("wallTime", ValueRef::DateTime(time.ms()));
        event.append_some("ns", namespace.map(describe_name));
        match self {
            Self::Document(of, changed) => {
                changed.describe(stream, &options_of(of), shard_key_of(of).as_ref(), &mut event)?;
            }
            Self::Collection { to, description, .. } => {
                let description = description.as_ref().filter(|_| stream.is_expanded());
                event.append_some("to", to.as_ref().map(describe_name));
                event.append_some("operationDescription", description);
            }
            Self::DropDatabase(name) => _ = event.append("ns", doc! {"db": name.as_str()}),
            Self::Invalidate => {}
        }
        Ok(event.finish())
    }
}

fn describe_name(namespace: &Namespace) -> Document {
    doc! {"db": namespace.database(), "coll": namespace.collection()}
}
