//! Validation and parsing of topic settings, which have Kafka's names.
//!
//! Only overrides are stored, so a changed default also applies to existing topics. Every setting
//! in [`SPECS`] is honoured. Most take effect; some of Kafka's (on files, syncing and elections)
//! are satisfied by design and reject values for which that would not be true. An unknown name is
//! rejected rather than stored and ignored.

pub use super::setting_specs::{SPECS, Spec, Values};

use super::{
    CatalogError,
    names::shorten,
    setting_specs::{DEFAULTS_FOR_COLLECTIONS, FIXED_FOR_COLLECTIONS},
};
use millpond_wire::messages::Setting;
use std::collections::BTreeMap;

/// Upper bound on the effective `segment.bytes`.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// Lower bound on the effective `segment.ms`.
const SEGMENT_MS_MIN: u64 = 1_000;

/// The validated and parsed settings of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    overrides: BTreeMap<&'static str, String>,
    /// Age in ms after which records are deleted; `None` for no limit.
    pub retention_ms: Option<u64>,
    /// Partition size in bytes above which the oldest segments are deleted; `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// Size in bytes at which a segment is sealed.
    pub segment_bytes: u64,
    /// Age in ms at which a segment is sealed.
    pub segment_ms: u64,
    /// Whether only the last value of each key is kept.
    pub compact: bool,
    /// Whether age and size remove records.
    pub delete: bool,
    /// How long tombstones of a compacted topic stay, in ms.
    pub delete_retention_ms: u64,
    /// How long a record is safe from compaction, in ms.
    pub min_compaction_lag_ms: u64,
    /// How long a record of a compacted topic may wait for compaction, in ms.
    pub max_compaction_lag_ms: u64,
    /// The part of a compacted topic that must be new before it is compacted again, in millionths.
    pub min_dirty_millionths: u32,
    /// Retention of an idle producer's sequence numbers, in ms.
    pub producer_expiry_ms: u64,
    /// Largest batch accepted, in bytes.
    pub message_bytes_max: usize,
    /// Whether the server's clock stamps records.
    pub append_time: bool,
    /// How far a record's timestamp may be behind the server's clock, in ms.
    pub timestamp_before_max_ms: i64,
    /// How far a record's timestamp may be ahead of the server's clock, in ms.
    pub timestamp_after_max_ms: i64,
    /// `min.insync.replicas`. Writes with `acks=all` always reach a majority; the catalog checks
    /// that this is sufficient.
    pub insync_min: usize,
    /// Whether records arrive only by imports, with the offsets that they have in another log.
    pub is_import_only: bool,
    /// The settings that only collections have; `None` for a plain topic.
    pub documents: Option<DocumentSettings>,
}

/// The settings that only collections have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DocumentSettings {
    /// How consumers of the topic receive documents.
    pub format: DocumentFormat,
    /// How long replaced and deleted versions stay in the log, in ms.
    pub history_ms: u64,
}

/// The encoding in which consumers receive the records of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentFormat {
    /// Relaxed Extended JSON.
    Json,
    /// The change events of Debezium's MongoDB connector.
    Debezium,
    /// The stored records.
    Bson,
}

/// The kind of topic, which decides on the settings that it has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Collection,
}

impl Kind {
    fn has(self, spec: &Spec) -> bool {
        self == Self::Collection || !spec.is_for_collections()
    }

    /// Looks a setting up in a table that applies to collections only.
    fn value_in(self, table: &[(&str, &'static str)], spec: &Spec) -> Option<&'static str> {
        let found = table.iter().find(|(name, _)| self == Self::Collection && *name == spec.name);
        found.map(|(_, value)| *value)
    }

    fn default_of(self, spec: &Spec) -> &'static str {
        self.value_in(FIXED_FOR_COLLECTIONS, spec)
            .or_else(|| self.value_in(DEFAULTS_FOR_COLLECTIONS, spec))
            .unwrap_or(spec.default)
    }

    /// Returns `value` if a topic of this kind may have it.
    fn check(self, spec: &Spec, value: String) -> Result<String, CatalogError> {
        match self.value_in(FIXED_FOR_COLLECTIONS, spec) {
            Some(fixed) if fixed != value => {
                Err(CatalogError::FixedSetting { name: spec.name, value, fixed })
            }
            _ if !self.has(spec) => {
                let why = "the topic is not a collection".to_owned();
                Err(CatalogError::BadSetting { name: spec.name.into(), value, why })
            }
            _ => Ok(value),
        }
    }
}

impl Default for TopicSettings {
    fn default() -> Self {
        Self::build(Kind::Plain, BTreeMap::new())
            .expect("the defaults are within their own bounds: tests::defaults_are_valid")
    }
}

impl TopicSettings {
    /// Settings from `(name, value)` pairs; names that are not given have their defaults.
    pub fn new<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, CatalogError> {
        Self::default().with(pairs)
    }

    /// The settings of a new collection.
    #[must_use]
    pub fn of_collection() -> Self {
        Self::build(Kind::Collection, BTreeMap::new()).expect("the defaults are consistent")
    }

    /// Returns a copy with the given settings changed. An empty value resets a setting to its
    /// default.
    pub fn with<'a>(
        &self,
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, CatalogError> {
        let mut overrides = self.overrides.clone();
        for (name, value) in pairs {
            let spec = find(name)?;
            if value.is_empty() {
                overrides.remove(spec.name);
            } else {
                overrides.insert(spec.name, self.kind().check(spec, canonical(spec, value)?)?);
            }
        }
        Self::build(self.kind(), overrides)
    }

    /// Returns the explicitly set values, sorted by name.
    pub fn overrides(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.overrides.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Returns all effective settings in their wire representation.
    #[must_use]
    pub fn to_wire(&self) -> Vec<Setting> {
        SPECS
            .iter()
            .filter(|spec| self.kind().has(spec))
            .map(|spec| Setting {
                name: spec.name.to_owned(),
                value: self.text(spec).to_owned(),
                is_default: !self.overrides.contains_key(spec.name),
            })
            .collect()
    }

    /// Returns the effective value of a setting.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        find(name).ok().map(|spec| self.text(spec))
    }

    fn text(&self, spec: &Spec) -> &str {
        self.overrides.get(spec.name).map_or(self.kind().default_of(spec), String::as_str)
    }

    fn kind(&self) -> Kind {
        if self.documents.is_some() { Kind::Collection } else { Kind::Plain }
    }

    fn build(kind: Kind, overrides: BTreeMap<&'static str, String>) -> Result<Self, CatalogError> {
        let text = |name: &str| -> String {
            let spec =
                SPECS.iter().find(|s| s.name == name).expect("every field below is in SPECS");
            overrides.get(name).cloned().unwrap_or_else(|| kind.default_of(spec).to_owned())
        };
        // Every value has been through `canonical`, so it parses; a negative one means "no limit".
        let limit = |name: &str| text(name).parse::<u64>().ok();
        let number = |name: &str| limit(name).unwrap_or(0);
        let policy = text("cleanup.policy");
        let segment_bytes_min =
            if kind == Kind::Collection { number("max.message.bytes") } else { 0 };
        let segment_bytes = number("segment.bytes").clamp(segment_bytes_min, SEGMENT_BYTES_MAX);
        let settings = Self {
            retention_ms: limit("retention.ms"),
            retention_bytes: limit("retention.bytes"),
            segment_bytes,
            segment_ms: number("segment.ms").max(SEGMENT_MS_MIN),
            compact: policy.split(',').any(|p| p == "compact"),
            delete: policy.split(',').any(|p| p == "delete"),
            delete_retention_ms: number("delete.retention.ms"),
            min_compaction_lag_ms: number("min.compaction.lag.ms"),
            max_compaction_lag_ms: number("max.compaction.lag.ms"),
            min_dirty_millionths: (text("min.cleanable.dirty.ratio").parse::<f64>().unwrap_or(0.5)
                * 1e6) as u32,
            producer_expiry_ms: number("producer.id.expiration.ms"),
            // A batch must fit into a segment.
            message_bytes_max: number("max.message.bytes").min(segment_bytes) as usize,
            append_time: text("message.timestamp.type") == "LogAppendTime",
            timestamp_before_max_ms: number("message.timestamp.before.max.ms") as i64,
            timestamp_after_max_ms: number("message.timestamp.after.max.ms") as i64,
            insync_min: number("min.insync.replicas") as usize,
            is_import_only: text("import.only") == "true",
            documents: (kind == Kind::Collection).then(|| DocumentSettings {
                format: match text("documents.format").as_str() {
                    "debezium" => DocumentFormat::Debezium,
                    "bson" => DocumentFormat::Bson,
                    _ => DocumentFormat::Json,
                },
                history_ms: number("documents.history.ms"),
            }),
            overrides,
        };
        if settings.min_compaction_lag_ms > settings.max_compaction_lag_ms {
            return Err(CatalogError::BadSetting {
                name: "min.compaction.lag.ms".into(),
                value: settings.min_compaction_lag_ms.to_string(),
                why: format!(
                    "it cannot be more than max.compaction.lag.ms, which is {}",
                    settings.max_compaction_lag_ms
                ),
            });
        }
        Ok(settings)
    }
}

fn find(name: &str) -> Result<&'static Spec, CatalogError> {
    SPECS
        .iter()
        .find(|spec| spec.name == name)
        .ok_or_else(|| CatalogError::UnknownSetting { name: shorten(name) })
}

/// Validates a value and returns the canonical form in which it is stored.
fn canonical(spec: &Spec, value: &str) -> Result<String, CatalogError> {
    let bad = |why: String| CatalogError::BadSetting {
        name: spec.name.into(),
        value: shorten(value),
        why,
    };
    match spec.values {
        Values::Int { min, max } => {
            let n: i64 =
                value.trim().parse().map_err(|_| bad("a whole number is needed".into()))?;
            if n < min || n > max {
                return Err(bad(format!("it must be from {min} to {max}")));
            }
            Ok(n.to_string())
        }
        Values::Ratio => {
            let ratio: f64 = value.trim().parse().map_err(|_| bad("a number is needed".into()))?;
            if (0.0..=1.0).contains(&ratio) {
                Ok(ratio.to_string())
            } else {
                Err(bad("it must be from 0 to 1".into()))
            }
        }
        Values::Word(words) => words
            .iter()
            .find(|w| w.eq_ignore_ascii_case(value.trim()))
            .map(|w| (*w).to_owned())
            .ok_or_else(|| bad(format!("it must be one of: {}", words.join(", ")))),
        Values::False(why) => match value.trim().to_ascii_lowercase().as_str() {
            "false" => Ok("false".to_owned()),
            "true" => Err(bad(why.to_owned())),
            _ => Err(bad("it must be true or false".into())),
        },
        Values::Words(words) => {
            let given: Vec<&str> = value.split(',').map(str::trim).collect();
            match given.iter().find(|g| !words.contains(g)) {
                Some(_) => Err(bad(format!("it must be one or more of: {}", words.join(", ")))),
                None => Ok(words
                    .iter()
                    .copied()
                    .filter(|w| given.contains(w))
                    .collect::<Vec<_>>()
                    .join(",")),
            }
        }
        Values::Replicas => {
            let is_number =
                |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            let is_replica = |text: &str| {
                text.trim()
                    .split_once(':')
                    .is_some_and(|(partition, node)| is_number(partition) && is_number(node))
            };
            if value.trim() == "*" || value.split(',').all(is_replica) {
                return Ok(value.trim().to_owned());
            }
            Err(bad("it must be `*`, or a list such as 0:1,0:2 of partitions and nodes".into()))
        }
    }
}
