//! The definitions of a shard's indexes, and the requests that change them.
//!
//! One record of the log holds all definitions and replaces the one before it. So every replica
//! knows the same indexes at the same offset, and builds them from its own store.
//!
//! ```text
//!   record value:  {next: id, indexes: [{id, phase, spec}, ...]}
//!   index entry:   | key | key of _id |  ->  | length of the key of _id u16 | copy of fields |
//! ```
//!
//! Documents are stored by the value of their `_id`. So a collection with a collation also has the
//! index on `_id` among its definitions, which keeps `_id` unique under that collation. Only the
//! shard knows of it.

use crate::{error::Malformed, time::CommitTime};
use bytes::{Buf, Bytes};
use millpond_bson::{Document, DocumentRef, ValueRef, doc};
use millpond_query::{
    Code, Error, Result,
    index::{Index, IndexId},
    plan::IndexFilter,
    vector::VectorIndex,
};
use std::sync::Arc;

/// The key of the record with the definitions. No key of an `_id` begins with this byte.
pub const RECORD_KEY: &[u8] = &[0];
/// The most indexes of a collection, without that on `_id`.
pub const INDEXES_MAX: usize = 63;
/// The size of all definitions together, which are one value of the store.
const DEFINITIONS_BYTES_MAX: usize = 128 << 10;

/// How far the creation of an index has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The replicas add the existing documents. Writes must have valid keys.
    Building,
    /// Writes also keep a unique index unique. The leader looks for earlier duplicates.
    Validating,
    /// Queries use the index.
    Ready,
}

const PHASES: [Phase; 3] = [Phase::Building, Phase::Validating, Phase::Ready];

/// One index of a shard.
#[derive(Clone, Debug)]
pub struct Definition {
    /// Its number.
    pub id: IndexId,
    /// Its phase.
    pub phase: Phase,
    /// Its specification.
    pub index: Arc<Index>,
}

impl Definition {
    /// Whether a write must check that its new keys are unique.
    #[must_use]
    pub fn checks_duplicates(&self) -> bool {
        self.phase >= Phase::Validating && (self.index.refuses_duplicates() || self.index.is_id())
    }
}

/// The indexes of a shard.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    /// The indexes, in the order of their creation.
    pub all: Vec<Definition>,
    next: IndexId,
}

impl Definitions {
    /// Adds an index unless it exists, and returns its number. Fails if it conflicts with another.
    pub fn add(&mut self, index: Index) -> Result<IndexId> {
        for existing in &self.all {
            if existing.index.check_beside(&index)? {
                return Ok(existing.id);
            }
        }
        let others = self.all.iter().filter(|other| !other.index.is_id());
        let bytes = others.clone().map(|other| other.index.spec().byte_len()).sum::<usize>();
        let is_full = others.count() >= INDEXES_MAX
            || bytes + index.spec().byte_len() > DEFINITIONS_BYTES_MAX;
        if is_full && !index.is_id() {
            let message = "a collection can have 64 indexes, with specifications of 128 KiB in all";
            return Err(Error::new(Code::CANNOT_CREATE_INDEX, message));
        }
        let id = self.next;
        self.next.0 += 1;
        self.all.push(Definition { id, phase: Phase::Building, index: Arc::new(index) });
        Ok(id)
    }

    /// Returns the value of the record.
    #[must_use]
    pub fn encode(&self) -> Document {
        let encode = |Definition { id, phase, index }: &Definition| {
            doc! {"id": i64::from(id.0), "phase": *phase as i32, "spec": index.spec()}
        };
        doc! {"next": i64::from(self.next.0), "indexes": Vec::from_iter(self.all.iter().map(encode))}
    }

    /// Decodes the value of a record.
    pub fn decode(record: &Document) -> Result<Self, Malformed> {
        let number = |value: Option<ValueRef<'_>>| u32::try_from(value?.as_i64()?).ok();
        let definition = |item: ValueRef<'_>| {
            let fields = item.as_document()?;
            let index =
                Index::parse_listed(&fields.get("spec")?.as_document()?.to_document()).ok()?;
            let phase = *PHASES.get(number(fields.get("phase"))? as usize)?;
            Some(Definition { id: IndexId(number(fields.get("id"))?), phase, index: index.into() })
        };
        let decode = || {
            let all = record.get("indexes")?.as_array()?.iter().map(definition);
            let next = IndexId(number(record.get("next"))?);
            Some(Self { all: all.collect::<Option<_>>()?, next })
        };
        decode().ok_or(Malformed("definitions of indexes"))
    }
}

/// An entry of an index in the store.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexEntry {
    /// The key of the indexed fields.
    pub key: Bytes,
    /// The key of the document's `_id`.
    pub id: Bytes,
    /// [`millpond_query::index::Entries::value`].
    pub value: Bytes,
}

impl IndexEntry {
    /// Returns the value in the store for an entry of the document with the key `id`.
    #[must_use]
    pub fn encode_value(id: &[u8], value: &[u8]) -> Vec<u8> {
        [&(id.len() as u16).to_le_bytes(), value].concat()
    }

    /// Returns the copy of the indexed fields in a value of an ordinary index, if it has one.
    #[inline]
    #[must_use]
    pub fn copy_in(value: &[u8]) -> Option<DocumentRef<'_>> {
        let copy = value.get(size_of::<u16>()..).filter(|copy| !copy.is_empty());
        copy.map(DocumentRef::from_trusted)
    }

    /// Decodes a key and a value of the store without copying.
    pub fn decode(mut key: Bytes, mut value: Bytes) -> Result<Self, Malformed> {
        let id_bytes = usize::from(value.try_get_u16_le().map_err(|_| Malformed("index entry"))?);
        let id = key.split_off(key.len().checked_sub(id_bytes).ok_or(Malformed("index entry"))?);
        Ok(Self { key, id, value })
    }
}

/// An idempotent request about the indexes of a shard.
#[derive(Clone, Debug, PartialEq)]
pub enum IndexCommand {
    /// Changes nothing.
    List,
    /// Creates the missing ones of these indexes, all or none, and waits until they are ready.
    Create(Vec<Document>),
    /// Completes the creations whose requests have ended.
    Resume,
    /// Drops those of the indexes with these names that exist.
    Drop(Vec<String>),
    /// Replaces options of the index with this name. They do not change its keys.
    Alter(String, Document),
    /// Fails if that would, and changes nothing.
    Try(String, Document),
    /// Forgets the leader's cached plan of a shape, or all.
    ClearPlans(Option<u64>),
    /// Adds an index filter at the leader, in place of one for the same shape.
    SetFilter(IndexFilter),
    /// Removes the leader's index filter of a shape, or all.
    ClearFilters(Option<u64>),
}

/// The response to an [`IndexCommand`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IndexList {
    /// The indexes after the command, without that on `_id`.
    pub indexes: Vec<IndexStatus>,
    /// The index filters after the command.
    pub filters: Vec<IndexFilter>,
    /// The time of the shard.
    pub time: CommitTime,
}

/// An index at the leader of a shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IndexStatus {
    /// The specification.
    pub spec: Document,
    /// Whether queries can use it.
    pub is_ready: bool,
    /// An estimate of the size of its keys and values, before compression.
    pub bytes: u64,
    /// The queries and writes that chose it since `since_ms`.
    pub accesses: u64,
    /// The time from which this replica has counted, in milliseconds since 1970.
    pub since_ms: i64,
}

impl IndexStatus {
    /// Whether this is a vector index, which the commands on ordinary indexes ignore.
    #[must_use]
    pub fn is_for_vectors(&self) -> bool {
        VectorIndex::definition_in(&self.spec).is_some()
    }
}
