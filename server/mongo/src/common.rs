//! The arguments that every command accepts: database, session, concerns and the Stable API.

use crate::{
    Request,
    concern::{ReadConcern, WriteConcern},
    ensure,
    fields::{Argument, Field, Ignored, Uuid, one_of, read_fields},
};
use millpond_bson::{ArrayRef, DocumentRef, Number, Timestamp, ValueRef};
use millpond_query::{Code, Error, Result};
use millpond_shard::CommitTime;

/// A property of a command that decides which common arguments are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    /// Runs only on the database `admin`.
    Admin,
    /// Belongs to version 1 of the Stable API.
    Stable,
    /// Accepts every level of read concern but `snapshot`.
    Reads,
    /// Accepts the read concern `snapshot`.
    Snapshot,
    /// Accepts a write concern.
    Writes,
    /// Accepts a `txnNumber`, which makes it a retryable write.
    Retryable,
    /// Can be part of a transaction.
    Transactional,
    /// Commits or aborts a transaction.
    Ends,
}

/// The place of a command in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InTransaction {
    /// The `txnNumber`.
    pub number: u64,
    /// Whether the command is the first.
    pub starts: bool,
}

/// The common arguments of a command.
#[derive(Clone, Copy, Debug)]
pub struct Common<'a> {
    /// The database. Its name is not validated.
    pub database: &'a str,
    /// The UUID of the session.
    pub session: Option<[u8; 16]>,
    /// The number of a retryable write within the session.
    pub txn_number: Option<u64>,
    /// The transaction of the command, which then is no retryable write.
    pub transaction: Option<InTransaction>,
    /// The latest time that the client has seen.
    pub cluster_time: Option<CommitTime>,
    /// The `maxTimeMS`, unless it is 0.
    pub time_ms_max: Option<u64>,
    /// The read concern.
    pub read_concern: ReadConcern,
    /// `notAfterMS`, which is not MongoDB's: the time from which the command must neither begin nor
    /// change a document, in milliseconds since 1970.
    pub not_after_ms: Option<i64>,
    /// The write concern.
    pub write_concern: Option<WriteConcern>,
    /// The read preference.
    pub read_preference: ReadPreference,
    /// Whether only the Stable API may be used.
    pub is_strict: bool,
    /// Whether writes ignore validators. The parsers of the commands check this argument.
    pub bypasses_validation: bool,
}

impl<'a> Common<'a> {
    /// Reads the common arguments of a command that has these traits.
    pub fn parse(request: &'a Request, traits: &[Trait]) -> Result<Self> {
        read_fields!(request.arguments().lenient(), {
            "$db" => database: &str,
            "lsid" => session: Option<Session>,
            "$clusterTime" => cluster_time: Option<ClusterTime>,
            "txnNumber" => txn_number: Option<u64>,
            "$readPreference" => read_preference: Option<ReadPreference>,
            "readConcern" => read_concern: Option<ReadConcern>,
            "writeConcern" => write_concern: Option<WriteConcern>,
            "maxTimeMS" => time_max: Option<Milliseconds>,
            "notAfterMS" => not_after_ms: Option<u64>,
            "apiVersion" => version: Option<&str>,
            "apiStrict" => is_strict: Option<bool>,
            "apiDeprecationErrors" => deprecation_errors: Option<bool>,
            "autocommit" => autocommit: Option<bool>,
            "startTransaction" => starts: Option<bool>,
            "bypassDocumentValidation" => bypass: Ignored<'_>,
        });
        let transaction = InTransaction::of(txn_number, autocommit, starts)?;
        ensure!(
            version.is_some() || is_strict.or(deprecation_errors).is_none(),
            4_886_600,
            "'apiStrict' and 'apiDeprecationErrors' require 'apiVersion'"
        );
        let is_known = matches!(version, None | Some("1"));
        ensure!(is_known, Code::API_VERSION_ERROR, "'apiVersion' must be \"1\"");
        let common = Self {
            database,
            session: session.map(|session| session.0),
            txn_number: txn_number.filter(|_| transaction.is_none()),
            transaction,
            cluster_time: cluster_time.map(|time| time.0.into()),
            time_ms_max: time_max.map(|ms| ms.0).filter(|ms| *ms > 0),
            not_after_ms: not_after_ms.map(|ms| ms as i64),
            read_concern: read_concern.unwrap_or_default(),
            write_concern,
            read_preference: read_preference.unwrap_or_default(),
            is_strict: is_strict == Some(true),
            bypasses_validation: bypass.is_some_and(ValueRef::is_truthy),
        };
        common.check(request.name(), traits)?;
        Ok(common)
    }

    fn check(&self, name: &str, traits: &[Trait]) -> Result<()> {
        // The drivers' tests look for these words.
        ensure!(
            !self.is_strict || traits.contains(&Trait::Stable),
            Code::API_STRICT_ERROR,
            "the command {name} is not in API Version 1"
        );
        let invalid = Code::INVALID_OPTIONS;
        // The read concern of a transaction is not that of its first command.
        let read =
            if self.transaction.is_some() { ReadConcern::default() } else { self.read_concern };
        self.check_transaction(name, traits)?;
        let uses = [
            (read.has_level, Trait::Reads, invalid, "this read concern"),
            (read.is_snapshot(), Trait::Snapshot, invalid, "read concern snapshot"),
            (self.write_concern.is_some(), Trait::Writes, invalid, "a write concern"),
            (self.txn_number.is_some(), Trait::Retryable, Code(50768), "a txnNumber"),
        ];
        for (is_used, needed, code, argument) in uses {
            ensure!(
                !is_used || traits.contains(&needed),
                code,
                "{name} does not accept {argument}"
            );
        }
        let has_session =
            (self.txn_number.is_none() && self.transaction.is_none()) || self.session.is_some();
        ensure!(has_session, invalid, "'txnNumber' requires 'lsid'");
        ensure!(
            self.database == "admin" || !traits.contains(&Trait::Admin),
            Code::UNAUTHORIZED,
            "{name} must be run on the database admin"
        );
        Ok(())
    }

    fn check_transaction(&self, name: &str, traits: &[Trait]) -> Result<()> {
        let (invalid, ends) = (Code::INVALID_OPTIONS, traits.contains(&Trait::Ends));
        let Some(InTransaction { starts, .. }) = self.transaction else {
            ensure!(!ends, invalid, "{name} must be run within a transaction");
            return Ok(());
        };
        ensure!(
            traits.contains(&Trait::Transactional) || (ends && !starts),
            Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION,
            "cannot run '{name}' in a multi-document transaction"
        );
        ensure!(
            ends || self.write_concern.is_none(),
            invalid,
            "only the commit or the abort of a transaction can have a write concern"
        );
        ensure!(
            starts || self.read_concern == ReadConcern::default(),
            invalid,
            "only the first command in a transaction may specify a readConcern"
        );
        ensure!(
            self.read_concern.state != millpond_shard::ReadConcern::Linearizable,
            invalid,
            "the read concern of a transaction must be local, majority or snapshot"
        );
        Ok(())
    }
}

impl InTransaction {
    fn of(
        number: Option<u64>,
        autocommit: Option<bool>,
        starts: Option<bool>,
    ) -> Result<Option<Self>> {
        let message = match (number, autocommit, starts) {
            (_, None, None) => return Ok(None),
            (Some(number), Some(false), None | Some(true)) => {
                return Ok(Some(Self { number, starts: starts.is_some() }));
            }
            (None, ..) => "'autocommit' and 'startTransaction' require 'txnNumber'",
            _ => "a transaction requires 'autocommit: false', and no 'startTransaction: false'",
        };
        Err(Error::new(Code::INVALID_OPTIONS, message))
    }
}

/// The id of a session.
pub(crate) struct Session(pub(crate) Uuid);

impl<'a> Argument<'a> for Session {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        // A session always belongs to the connection's user, whatever `uid` claims.
        read_fields!(field.nested(value)?, { "id" => id: Uuid, "uid" => _: Option<&[u8]> });
        Ok(Self(id))
    }
}

struct ClusterTime(Timestamp);

impl<'a> Argument<'a> for ClusterTime {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, {
            "clusterTime" => time: Timestamp,
            "signature" => _: Ignored<'_>,
        });
        Ok(Self(time))
    }
}

/// Which replicas serve a read. Tags are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadPreference {
    /// `secondary`, `secondaryPreferred` or `nearest`.
    pub accepts_followers: bool,
    /// `nearest`.
    pub is_nearest: bool,
    /// `maxStalenessSeconds`, if it is positive.
    pub stale_s_max: Option<u32>,
}

impl<'a> Argument<'a> for ReadPreference {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, {
            "mode" => mode: &str,
            "tags" => _: Option<ArrayRef<'_>>,
            "maxStalenessSeconds" => staleness: Option<Number>,
            "hedge" => _: Option<DocumentRef<'_>>,
        });
        let modes = ["primary", "primaryPreferred", "secondary", "secondaryPreferred", "nearest"];
        one_of("mode", Some(mode), &modes)?;
        let seconds = staleness.and_then(|it| it.as_i64()).filter(|seconds| *seconds > 0);
        Ok(Self {
            accepts_followers: !mode.starts_with("primary"),
            is_nearest: mode == "nearest",
            stale_s_max: seconds.map(|it| u32::try_from(it).unwrap_or(u32::MAX)),
        })
    }
}

/// A whole number of milliseconds that fits 31 bits.
pub(crate) struct Milliseconds(pub(crate) u64);

impl<'a> Argument<'a> for Milliseconds {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let ms = Number::read(field, value)?.as_i64();
        let ms = ms.ok_or_else(|| Error::failed_to_parse(format!("{field} must be an integer")))?;
        let max = i64::from(i32::MAX);
        ensure!((0..=max).contains(&ms), Code::BAD_VALUE, "{field} must be from 0 to {max}");
        Ok(Self(ms as u64))
    }
}
