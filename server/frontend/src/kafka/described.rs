//! Settings of topics and nodes in the form that DescribeConfigs returns.

use millpond_metadata::catalog::settings::{SPECS, Spec, Values};
use millpond_wire::messages::Setting;

/// Config sources.
const SET_FOR_TOPIC: i8 = 1;
const SET_AT_START: i8 = 4;
pub(super) const DEFAULT: i8 = 5;

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub(super) enum Type {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// A setting as returned by DescribeConfigs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Described {
    pub(super) name: &'static str,
    /// The value; `None` if unset and without a default.
    pub(super) value: Option<String>,
    /// Name and value of the default, if there is one.
    pub(super) default: Option<(&'static str, String)>,
    pub(super) kind: Type,
    pub(super) help: &'static str,
    /// Where its value comes from.
    pub(super) source: i8,
}

impl Described {
    /// A setting of a node, which is an option of `millpond serve` or fixed.
    pub(super) fn of_node(
        name: &'static str,
        kind: Type,
        value: Option<String>,
        default: Option<String>,
    ) -> Self {
        let source = if value == default { DEFAULT } else { SET_AT_START };
        Self {
            name,
            value,
            default: default.map(|default| (name, default)),
            kind,
            help: "",
            source,
        }
    }

    pub(super) fn documented(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    pub(super) fn of_topic(setting: &Setting) -> Option<Self> {
        let spec = SPECS.iter().find(|spec| spec.name == setting.name)?;
        let default = (default_of(spec.name), spec.default.to_owned());
        let (value, source) = (Some(setting.value.clone()), source_of(setting));
        Some(Self {
            name: spec.name,
            value,
            default: Some(default),
            kind: type_of(spec),
            help: spec.help,
            source,
        })
    }
}

/// Where the value of a topic's setting comes from.
pub(super) fn source_of(setting: &Setting) -> i8 {
    if setting.is_default { DEFAULT } else { SET_FOR_TOPIC }
}

pub(super) fn type_of(spec: &Spec) -> Type {
    match spec.values {
        Values::Int { min, max } if min >= i64::from(i32::MIN) && max <= i64::from(i32::MAX) => {
            Type::Int
        }
        Values::Int { .. } => Type::Long,
        Values::Ratio => Type::Double,
        Values::Word(["false", "true"]) | Values::False(_) => Type::Boolean,
        Values::Word(_) => Type::String,
        Values::Words(_) | Values::Replicas => Type::List,
    }
}

/// Returns the name of the broker setting that holds a topic setting's default, or the same name if
/// there is none.
pub(super) fn default_of(setting: &'static str) -> &'static str {
    match setting {
        "cleanup.policy" => "log.cleanup.policy",
        "delete.retention.ms" => "log.cleaner.delete.retention.ms",
        "file.delete.delay.ms" => "log.segment.delete.delay.ms",
        "flush.messages" => "log.flush.interval.messages",
        "flush.ms" => "log.flush.interval.ms",
        "index.interval.bytes" => "log.index.interval.bytes",
        "local.retention.bytes" => "log.local.retention.bytes",
        "local.retention.ms" => "log.local.retention.ms",
        "max.compaction.lag.ms" => "log.cleaner.max.compaction.lag.ms",
        "max.message.bytes" => "message.max.bytes",
        "message.timestamp.after.max.ms" => "log.message.timestamp.after.max.ms",
        "message.timestamp.before.max.ms" => "log.message.timestamp.before.max.ms",
        "message.timestamp.type" => "log.message.timestamp.type",
        "min.cleanable.dirty.ratio" => "log.cleaner.min.cleanable.ratio",
        "min.compaction.lag.ms" => "log.cleaner.min.compaction.lag.ms",
        "preallocate" => "log.preallocate",
        "retention.bytes" => "log.retention.bytes",
        "retention.ms" => "log.retention.ms",
        "segment.bytes" => "log.segment.bytes",
        "segment.index.bytes" => "log.index.size.max.bytes",
        "segment.jitter.ms" => "log.roll.jitter.ms",
        "segment.ms" => "log.roll.ms",
        same => same,
    }
}
