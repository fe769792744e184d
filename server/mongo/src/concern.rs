//! Read and write concerns.

use crate::{
    ensure,
    fields::{Argument, Field, Flag, NotNull, one_of, read_fields, to_integer},
};
use millpond_bson::{DocumentRef, Timestamp, ValueRef};
use millpond_query::{Code, Error, Result};

/// The largest number that MongoDB accepts as `w`.
const MEMBERS_MAX: i64 = 50;
const PROVENANCES: [&str; 5] = [
    "clientSupplied",
    "implicitDefault",
    "customDefault",
    "getLastErrorDefaults",
    "internalWriteDefault",
];

/// The `readConcern` of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadConcern {
    /// The state to read.
    pub state: millpond_shard::ReadConcern,
    /// Whether the level is another than `local`, which all commands accept.
    pub has_level: bool,
}

impl ReadConcern {
    /// Whether it reads the state at one time.
    #[must_use]
    pub fn is_snapshot(self) -> bool {
        use millpond_shard::ReadConcern::{At, Snapshot};
        matches!(self.state, Snapshot | At(_))
    }
}

impl<'a> Argument<'a> for ReadConcern {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        use millpond_shard::ReadConcern::{After, At, Committed, Linearizable, Snapshot};
        read_fields!(field.nested(value)?, {
            "level" => level: Option<&str>,
            "afterClusterTime" => after: NotNull<Timestamp>,
            "atClusterTime" => at: NotNull<Timestamp>,
            "provenance" => provenance: Option<&str>,
        });
        one_of("level", level, &["local", "available", "majority", "linearizable", "snapshot"])?;
        one_of("provenance", provenance, &PROVENANCES)?;
        let is_zero = after.0.or(at.0).is_some_and(|time| time.to_bits() == 0);
        ensure!(!is_zero, Code::INVALID_OPTIONS, "the time of a read concern cannot be zero");
        let level = level.unwrap_or("local");
        let state = match (level, after.0, at.0) {
            ("snapshot", None, Some(time)) => At(time.into()),
            ("snapshot", _, None) => Snapshot,
            ("linearizable", None, None) => Linearizable,
            ("local" | "majority", Some(time), None) => After(time.into()),
            (_, None, None) => Committed,
            _ => {
                let message = "give either atClusterTime with level snapshot, or \
                    afterClusterTime with level local, majority or snapshot";
                return Err(Error::new(Code::INVALID_OPTIONS, message));
            }
        };
        Ok(Self { state, has_level: level != "local" })
    }
}

/// The replicas that must have a write before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replicas {
    Count(usize),
    Majority,
    /// A named mode or a set of tags. Millpond defines none.
    Tagged,
}

impl<'a> Argument<'a> for Replicas {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let are_tags = |tags: DocumentRef<'_>| {
            !tags.is_empty() && tags.iter().all(|(_, count)| count.is_number())
        };
        let count = value.as_number().filter(|count| !count.is_nan()).map(to_integer);
        match (value, count) {
            (_, Some(count @ 0..=MEMBERS_MAX)) => Ok(Self::Count(count as usize)),
            _ if value.as_str() == Some("majority") => Ok(Self::Majority),
            (ValueRef::String(_) | ValueRef::Null, _) => Ok(Self::Tagged),
            (ValueRef::Document(tags), _) if are_tags(tags) => Ok(Self::Tagged),
            _ => Err(Error::failed_to_parse(format!(
                "{field} must be a number from 0 to {MEMBERS_MAX}, a string or a set of tags"
            ))),
        }
    }
}

/// The `writeConcern` of a command.
///
/// Every write is acknowledged after a majority has synced it, which includes `w: 1` and `j`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteConcern {
    replicas: Replicas,
    /// The `wtimeout`, if it is positive and `w` involves replication.
    pub timeout_ms: Option<u64>,
}

impl WriteConcern {
    /// Returns the `writeConcernError` of a write to data that has this many replicas.
    pub fn check(self, replicas: impl FnOnce() -> usize) -> Result<()> {
        ensure!(
            self.replicas != Replicas::Tagged,
            Code::UNKNOWN_REPL_WRITE_CONCERN,
            "no such write concern mode is defined: use a number or \"majority\""
        );
        if let Replicas::Count(count @ 2..) = self.replicas {
            let replicas = replicas();
            let majority = replicas / 2 + 1;
            ensure!(
                count <= majority,
                Code::UNSATISFIABLE_WRITE_CONCERN,
                "w: {count} cannot be confirmed: writes wait for {majority} of {replicas} replicas"
            );
        }
        Ok(())
    }
}

impl<'a> Argument<'a> for WriteConcern {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, {
            "w" => replicas: NotNull<Replicas>,
            "j" => journal: Flag,
            "fsync" => fsync: Flag,
            "wtimeout" => timeout: Option<ValueRef<'_>>,
            "provenance" => provenance: Option<&str>,
        });
        one_of("provenance", provenance, &PROVENANCES)?;
        ensure!(!(journal.0 && fsync.0), Code::FAILED_TO_PARSE, "give either 'j' or 'fsync'");
        let timeout = timeout.and_then(|ms| ms.as_number()).map_or(0, to_integer);
        ensure!(timeout <= i32::MAX.into(), Code::FAILED_TO_PARSE, "'wtimeout' must fit 32 bits");
        let replicas = replicas.0.unwrap_or(Replicas::Majority);
        let applies = timeout > 0 && !matches!(replicas, Replicas::Count(0 | 1));
        Ok(Self { replicas, timeout_ms: applies.then_some(timeout as u64) })
    }
}
