//! A version of a projection as the catalog holds it, and its progress in each partition.

use crate::{Projections, definition::Definition};
use bytes::Bytes;
use millpond_bson::{Document, DocumentBuilder, Value, ValueRef, doc};
use millpond_metadata::catalog::{Catalog, Namespace, Topic};
use millpond_partition::regional::QUARANTINE_SUFFIX;
use millpond_router::{PROJECTION_OPTION as OPTION, Result, Target, options_of};
use millpond_runtime::Offset;

/// The collection with the [`Progress`] of all projections.
pub const PROGRESS: &str = millpond_metadata::catalog::PROJECTIONS;

pub(crate) fn progress_namespace() -> Namespace {
    Namespace::parse(PROGRESS).expect("the name is valid")
}

/// What the commands on a version change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Controls {
    pub(crate) is_paused: bool,
    /// The records of the quarantine topic with this id are processed again, up to `retry_end`.
    pub(crate) retry_topic_id: u64,
    pub(crate) retry_end: u64,
    /// The offset at which the source continued after a restore. No record is missing before it.
    pub(crate) restored_end: u64,
}

/// One version of a projection.
#[derive(Debug)]
pub(crate) struct Version {
    /// The collection of its results.
    pub(crate) target: Target,
    /// The name of the projection, and the number of the version.
    pub(crate) name: Namespace,
    pub(crate) number: u32,
    pub(crate) definition: Definition,
    /// The id of the source's topic where the version was created. See [`Version::source`].
    pub(crate) source_id: u64,
    pub(crate) controls: Controls,
}

/// A partition that a version reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Feed {
    pub(crate) topic_id: u64,
    pub(crate) partition: u32,
    /// Whether it is that of the quarantine topic.
    pub(crate) is_retry: bool,
}

/// Splits the name of a version's collection into that of its projection, and its number.
pub(crate) fn split_name(collection: &str) -> Option<(&str, u32)> {
    let (name, number) = collection.rsplit_once(".v")?;
    Some((name, number.parse().ok()?))
}

/// Returns the name of the quarantine topic of the version in this collection.
pub(crate) fn quarantine_of(collection: &Namespace) -> String {
    format!("{}{QUARANTINE_SUFFIX}", collection.topic())
}

/// Returns the option of a collection. It has no effect on a copy, or after a rename: its joins were
/// authorized only for this database.
pub(crate) fn option_of(
    (namespace, uuid): (&Namespace, [u8; 16]),
    spec: &Document,
    source_id: u64,
    controls: Controls,
) -> Document {
    doc! {
        "uuid": Value::uuid(uuid),
        "namespace": namespace.as_str(),
        "definition": spec,
        "sourceId": source_id as i64,
        "paused": controls.is_paused,
        "retryTopicId": controls.retry_topic_id as i64,
        "retryEnd": controls.retry_end as i64,
        "restoredEnd": controls.restored_end as i64,
    }
}

/// Returns the options of a restored collection that holds a version of a projection; `None` for
/// any other topic. `new_source` maps the id of the source to its new one, and to the offset at
/// which the source continues.
pub fn restored_options(
    topic: &Topic,
    new_source: impl FnOnce(u64) -> Option<(u64, u64)>,
) -> Option<Bytes> {
    let version = Version::of_topic(topic)?;
    let (source_id, restored_end) = new_source(version.source_id).unwrap_or_default();
    // The progress of a retry is kept under the id that the quarantine topic had.
    let controls = Controls { retry_topic_id: 0, retry_end: 0, restored_end, ..version.controls };
    Some(version.options_with(source_id, controls).into_bytes())
}

impl Version {
    /// Returns the options of its collection with another source id and other controls.
    pub(crate) fn options_with(&self, source_id: u64, controls: Controls) -> Document {
        let (collection, mut options) = (&self.target.collection, DocumentBuilder::new());
        options.extend(options_of(collection).iter().filter(|(name, _)| *name != OPTION));
        let identity = (&collection.namespace, collection.uuid);
        options.append(OPTION, option_of(identity, &self.definition.spec, source_id, controls));
        options.finish()
    }

    /// Returns the version that a topic holds, if any.
    pub(crate) fn of_topic(topic: &Topic) -> Option<Self> {
        Self::of(Target::of(topic)?)
    }

    pub(crate) fn of(target: Target) -> Option<Self> {
        let (options, namespace) = (options_of(&target.collection), &target.collection.namespace);
        let option = options.get(OPTION)?.as_document()?;
        let number_at = |name| option.get(name)?.as_i64().map(|number| number as u64);
        option.get("uuid")?.as_uuid().filter(|uuid| *uuid == target.collection.uuid)?;
        option.get("namespace")?.as_str().filter(|name| *name == namespace.as_str())?;
        let (name, number) = split_name(namespace.collection())?;
        let spec = option.get("definition")?.as_document()?.to_document();
        let is_paused = option.get("paused")?.is_truthy();
        Some(Self {
            name: Namespace::new(namespace.database(), name).ok()?,
            number,
            definition: Definition::parse(namespace.database(), &spec).ok()?,
            source_id: number_at("sourceId")?,
            controls: Controls {
                is_paused,
                retry_topic_id: number_at("retryTopicId")?,
                retry_end: number_at("retryEnd")?,
                restored_end: number_at("restoredEnd").unwrap_or(0),
            },
            target,
        })
    }

    /// The name of the collection of its results.
    pub(crate) fn namespace(&self) -> &Namespace {
        &self.target.collection.namespace
    }

    /// The name of the topic for the records that it cannot process.
    pub(crate) fn quarantine(&self) -> String {
        quarantine_of(self.namespace())
    }

    /// Whether the catalog still has this version, unchanged.
    pub(crate) fn is_current(&self, catalog: &Catalog) -> bool {
        let now = catalog.topic_by_id(self.target.topic_id).and_then(|it| it.collection.as_ref());
        now.is_some_and(|now| now.options == self.target.collection.options)
    }

    /// Returns its source. Another topic of that name is not the source, except for the copy of a
    /// version in another region, where the ids differ.
    pub(crate) fn source<'a>(&self, catalog: &'a Catalog) -> Option<&'a Topic> {
        match catalog.topic_by_id(self.target.topic_id)?.attempt {
            0 => catalog.topic_by_id(self.source_id),
            _ => catalog.topic(&self.definition.source_topic()),
        }
    }

    /// Whether this region processes it. If its source has a home, only that does, once the
    /// results are replicated with it.
    pub(crate) fn runs_here(&self, catalog: &Catalog) -> bool {
        let own = catalog.topic_by_id(self.target.topic_id).and_then(|it| catalog.stream_of(it));
        let Some(source) = self.source(catalog) else { return false };
        match own.zip(catalog.regions().me()) {
            Some((own, me)) => {
                own.is_open_in(me) && catalog.stream_of(source).is_some_and(|it| it.is_open_in(me))
            }
            None => catalog.home_mode_of(source).is_none(),
        }
    }

    /// Returns the partitions that it reads.
    pub(crate) fn feeds(&self, catalog: &Catalog) -> Vec<Feed> {
        let is_retried = |it: &&Topic| {
            let is_same =
                it.topic_id == self.controls.retry_topic_id || catalog.stream_of(it).is_some();
            is_same && self.controls.retry_end > 0
        };
        let retried = catalog.topic(&self.quarantine()).filter(is_retried);
        let retry = retried.map(|it| Feed { topic_id: it.topic_id, partition: 0, is_retry: true });
        let source = self.source(catalog);
        let (topic_id, count) =
            source.map_or((0, 0), |it| (it.topic_id, it.public_partitions().len() as u32));
        (0..count)
            .map(|partition| Feed { topic_id, partition, is_retry: false })
            .chain(retry)
            .collect()
    }

    /// Returns the filter for the progress of all its feeds.
    pub(crate) fn progress_filter(&self) -> Document {
        let prefix = self.progress_prefix();
        doc! {"_id": {"$gt": &prefix, "$lt": format!("{prefix}~")}}
    }

    /// Returns the `_id` of the progress of a feed.
    pub(crate) fn progress_id(&self, feed: Feed) -> String {
        let partition = if feed.is_retry {
            format!("retry {}", self.controls.retry_topic_id)
        } else {
            feed.partition.to_string()
        };
        self.progress_prefix() + &partition
    }

    fn progress_prefix(&self) -> String {
        format!("{:032x}/", u128::from_be_bytes(self.target.collection.uuid))
    }
}

/// How far a version has come in one partition. It commits together with the results.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    /// The offset of the next record.
    pub(crate) next: Offset,
    /// The latest event time so far, in milliseconds since 1970.
    pub(crate) watermark_ms: Option<i64>,
    /// Records that were read, and those of them that were quarantined, or dropped as late.
    pub(crate) records: u64,
    pub(crate) quarantined: u64,
    pub(crate) late: u64,
    /// The end of the partition when the version began. Gaps before it have lost no delete.
    pub(crate) first_end: Offset,
    /// Offsets that retention or, in a collection, compaction has deleted before they were read.
    pub(crate) missed: u64,
    /// Records per second of the last batch, and when that was committed.
    pub(crate) rate: u64,
    pub(crate) updated_ms: i64,
    /// Identifies the log to which `next` belongs, if the source is replicated; else 0.
    pub(crate) log: u64,
    /// The records before this offset may be processed already, under the offsets of another
    /// region.
    pub(crate) repeated_end: Offset,
    /// Why the next batch has failed.
    pub(crate) error: Option<String>,
}

impl Progress {
    pub(crate) fn of(stored: &Document) -> Self {
        let count = |name| stored.get(name).and_then(ValueRef::as_i64).unwrap_or(0) as u64;
        let time = |name| stored.get(name).and_then(ValueRef::as_date_time);
        Self {
            next: Offset(count("next")),
            watermark_ms: time("watermark"),
            records: count("records"),
            quarantined: count("quarantined"),
            late: count("late"),
            first_end: Offset(count("firstEnd")),
            missed: count("missed"),
            rate: count("rate"),
            updated_ms: time("updated").unwrap_or(0),
            log: count("log"),
            repeated_end: Offset(count("repeatedEnd")),
            error: stored.get("error").and_then(ValueRef::as_str).map(str::to_owned),
        }
    }

    pub(crate) fn to_document(&self, id: &str) -> Document {
        doc! {
            "_id": id,
            "next": self.next.0 as i64,
            "watermark": self.watermark_ms.map(ValueRef::DateTime),
            "records": self.records as i64,
            "quarantined": self.quarantined as i64,
            "late": self.late as i64,
            "firstEnd": self.first_end.0 as i64,
            "missed": self.missed as i64,
            "rate": self.rate as i64,
            "updated": ValueRef::DateTime(self.updated_ms),
            "log": self.log as i64,
            "repeatedEnd": self.repeated_end.0 as i64,
            "error": self.error.as_deref(),
        }
    }
}

impl Projections<'_> {
    /// Returns the stored progress that matches a filter.
    pub(crate) async fn read_progress(self, filter: Document) -> Result<Vec<Document>> {
        self.documents.queries().read_stored(&progress_namespace(), filter).await
    }
}
