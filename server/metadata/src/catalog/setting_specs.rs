//! The table of topic settings: names, valid values, defaults and help texts.

use millpond_runtime::limits::{BATCH_BYTES_LIMIT, BATCH_BYTES_MAX};

/// The valid values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// A whole number within bounds, both included.
    Int {
        /// Lowest.
        min: i64,
        /// Highest.
        max: i64,
    },
    /// From 0 to 1.
    Ratio,
    /// One of these words.
    Word(&'static [&'static str]),
    /// Only `false`. Holds the reason why `true` is rejected.
    False(&'static str),
    /// One or more of these words, separated by commas.
    Words(&'static [&'static str]),
    /// `*` for all replicas of a topic, or `PARTITION:NODE` for some, separated by commas; or
    /// nothing.
    Replicas,
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Kafka's name.
    pub name: &'static str,
    /// Valid values.
    pub values: Values,
    /// Default value.
    pub default: &'static str,
    /// Description for help texts.
    pub help: &'static str,
}

impl Spec {
    /// Whether only collections have this setting.
    #[must_use]
    pub fn is_for_collections(&self) -> bool {
        self.name.starts_with("documents.")
    }
}

/// Settings that cannot be changed for a collection, and their values: its log must accept every
/// document and keep the newest version of each.
pub(super) const FIXED_FOR_COLLECTIONS: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("max.message.bytes", "17825792"),
    ("message.timestamp.type", "CreateTime"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// Defaults that differ for a collection.
pub(super) const DEFAULTS_FOR_COLLECTIONS: &[(&str, &str)] =
    &[("max.compaction.lag.ms", "2592000000"), ("segment.bytes", "67108864")];

const WEEK_MS: &str = "604800000";
const DAY_MS: &str = "86400000";
const HOUR_MS: &str = "3600000";
/// 1 GiB, as in Kafka.
const SEGMENT_BYTES: &str = "1073741824";
/// `BATCH_BYTES_MAX`.
const MESSAGE_BYTES: &str = "1048588";

/// All topic settings, sorted by name.
pub const SPECS: &[Spec] = &[
    Spec {
        name: "cleanup.policy",
        values: Values::Words(&["delete", "compact"]),
        default: "delete",
        help: "what happens to old records: `delete` by age and size, `compact` to the last \
               value of each key, or `compact,delete`",
    },
    Spec {
        name: "compression.gzip.level",
        values: Values::Int { min: -1, max: 9 },
        default: "-1",
        help: "accepted for Kafka compatibility: batches are not recompressed",
    },
    Spec {
        name: "compression.lz4.level",
        values: Values::Int { min: 1, max: 17 },
        default: "9",
        help: "accepted for Kafka compatibility: batches are not recompressed",
    },
    Spec {
        name: "compression.type",
        values: Values::Word(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        default: "producer",
        help: "accepted for Kafka compatibility: consumers get batches as their producers \
               compressed them, and segments are compressed with zstd on the disk",
    },
    Spec {
        name: "compression.zstd.level",
        values: Values::Int { min: -131072, max: 22 },
        default: "3",
        help: "accepted for Kafka compatibility: batches are not recompressed",
    },
    Spec {
        name: "delete.retention.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: DAY_MS,
        help: "how long a compacted topic keeps tombstones",
    },
    Spec {
        name: "documents.format",
        values: Values::Word(&["json", "debezium", "bson"]),
        default: "json",
        help: "collections only: how consumers receive documents: as relaxed Extended JSON, in \
               Debezium's envelope, or as they are stored",
    },
    Spec {
        name: "documents.history.ms",
        values: Values::Int { min: 600_000, max: i64::MAX },
        default: WEEK_MS,
        help: "collections only: how long replaced and deleted versions of documents stay in the \
               topic, unless they outgrow their share of the disk",
    },
    Spec {
        name: "file.delete.delay.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: "0",
        help: "accepted for Kafka compatibility: a file is deleted as soon as it has no readers",
    },
    Spec {
        name: "flush.messages",
        values: Values::Int { min: 1, max: i64::MAX },
        default: "1",
        help: "accepted for Kafka compatibility: every batch is synced before it is acknowledged",
    },
    Spec {
        name: "flush.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: "0",
        help: "accepted for Kafka compatibility: every batch is synced before it is acknowledged",
    },
    Spec {
        name: "follower.replication.throttled.replicas",
        values: Values::Replicas,
        default: "",
        help: "accepted for Kafka compatibility: replicas are not throttled by topic",
    },
    Spec {
        name: "import.only",
        values: Values::Word(&["false", "true"]),
        default: "false",
        help: "whether the topic refuses producers, because `millpond migrate kafka` fills it; \
               only a new topic can have it",
    },
    Spec {
        name: "index.interval.bytes",
        values: Values::Int { min: 0, max: i64::MAX },
        default: "4096",
        help: "accepted for Kafka compatibility: every block is indexed",
    },
    Spec {
        name: "leader.replication.throttled.replicas",
        values: Values::Replicas,
        default: "",
        help: "accepted for Kafka compatibility: replicas are not throttled by topic",
    },
    Spec {
        name: "local.retention.bytes",
        values: Values::Int { min: -2, max: i64::MAX },
        default: "-2",
        help: "accepted for Kafka compatibility: there is no remote storage, and all segments \
               are local",
    },
    Spec {
        name: "local.retention.ms",
        values: Values::Int { min: -2, max: i64::MAX },
        default: "-2",
        help: "accepted for Kafka compatibility: there is no remote storage, and all segments \
               are local",
    },
    Spec {
        name: "max.compaction.lag.ms",
        values: Values::Int { min: 1, max: i64::MAX },
        default: "9223372036854775807",
        help: "how long a record of a compacted topic may wait for compaction",
    },
    Spec {
        name: "max.message.bytes",
        values: Values::Int { min: 0, max: BATCH_BYTES_LIMIT as i64 },
        default: MESSAGE_BYTES,
        help: "maximum batch size in bytes, after the producer's compression",
    },
    Spec {
        name: "message.timestamp.after.max.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: HOUR_MS,
        help: "how far a record's timestamp may be ahead of the server's clock; a record from \
               the future would keep retention from deleting its segment",
    },
    Spec {
        name: "message.timestamp.before.max.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: "9223372036854775807",
        help: "how far a record's timestamp may be behind the server's clock",
    },
    Spec {
        name: "message.timestamp.type",
        values: Values::Word(&["CreateTime", "LogAppendTime"]),
        default: "CreateTime",
        help: "source of record timestamps: the producer's clock or the server's",
    },
    Spec {
        name: "min.cleanable.dirty.ratio",
        values: Values::Ratio,
        default: "0.5",
        help: "fraction of a compacted topic that must be uncompacted before compaction runs again",
    },
    Spec {
        name: "min.compaction.lag.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: "0",
        help: "how long a record stays before compaction may remove it",
    },
    Spec {
        name: "min.insync.replicas",
        values: Values::Int { min: 1, max: i32::MAX as i64 },
        default: "1",
        help: "replicas that must sync a batch before it is acknowledged with acks=all; a \
               majority always does, and more is not supported",
    },
    Spec {
        name: "preallocate",
        values: Values::Word(&["false", "true"]),
        default: "false",
        help: "accepted for Kafka compatibility: journals are preallocated, segments are not",
    },
    Spec {
        name: "producer.id.expiration.ms",
        values: Values::Int { min: 60_000, max: i64::MAX },
        default: DAY_MS,
        help: "how long the sequence numbers of an idle producer are retained",
    },
    Spec {
        name: "remote.log.copy.disable",
        values: Values::Word(&["false", "true"]),
        default: "false",
        help: "accepted for Kafka compatibility: there is no remote storage",
    },
    Spec {
        name: "remote.log.delete.on.disable",
        values: Values::Word(&["false", "true"]),
        default: "false",
        help: "accepted for Kafka compatibility: there is no remote storage",
    },
    Spec {
        name: "remote.storage.enable",
        values: Values::False("there is no remote storage"),
        default: "false",
        help: "whether old segments are moved to remote storage, which is not supported",
    },
    Spec {
        name: "retention.bytes",
        values: Values::Int { min: i64::MIN, max: i64::MAX },
        default: "-1",
        help: "the oldest segments of a partition are deleted when it is over this size; \
               below zero for no limit",
    },
    Spec {
        name: "retention.ms",
        values: Values::Int { min: -1, max: i64::MAX },
        default: WEEK_MS,
        help: "a segment is deleted when its newest record is older than this; -1 for no limit",
    },
    Spec {
        name: "segment.bytes",
        values: Values::Int { min: 1_048_576, max: i32::MAX as i64 },
        default: SEGMENT_BYTES,
        help: "size at which a segment is sealed and a new one started; capped at 1 GiB",
    },
    Spec {
        name: "segment.index.bytes",
        values: Values::Int { min: 4, max: i64::MAX },
        default: "10485760",
        help: "accepted for Kafka compatibility: an index grows with its segment",
    },
    Spec {
        name: "segment.jitter.ms",
        values: Values::Int { min: 0, max: i64::MAX },
        default: "0",
        help: "accepted for Kafka compatibility: segments are sealed one at a time for each core",
    },
    Spec {
        name: "segment.ms",
        values: Values::Int { min: 1, max: i64::MAX },
        default: WEEK_MS,
        help: "age at which a segment is sealed even if it is small; values below 1 s act as 1 s",
    },
    Spec {
        name: "unclean.leader.election.enable",
        values: Values::False(
            "acknowledged records could be lost silently; if a majority of the replicas is \
             permanently lost, see `millpond node recover`",
        ),
        default: "false",
        help: "whether a replica that lacks acknowledged records may become the leader: never \
               automatically (`millpond node recover`)",
    },
];

const _: () = assert!(BATCH_BYTES_MAX == 1_048_588, "MESSAGE_BYTES must equal BATCH_BYTES_MAX");
