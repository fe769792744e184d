//! Sends a command to the core of its shard or to any other, and retries it where that is safe.

use super::{
    pinned::{Failure, Pinned, is_transient},
    reply::Reply,
};
use crate::{
    client::{Client, RetryPolicy, RetryState, decode_response},
    error::{Effect, Error, Result, command_code},
    pool::Session,
};
use bson::{Document, RawDocumentBuf, Timestamp, raw::cstr, rawdoc};
use bytes::Bytes;
use millpond_wire::messages::{Done, Kind};
use serde::Serialize;
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The largest document of a collection.
const DOCUMENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest command: a document and the arguments around it.
const COMMAND_BYTES_MAX: usize = DOCUMENT_BYTES_MAX + 16 * 1024;
/// The increment of a commit time has the milliseconds above a counter of so many bits.
const COUNTER_BITS: u32 = 22;

/// The position of an endpoint that was chosen for its shard, and not from the list of all.
const ROUTED: usize = usize::MAX;

/// What a command does, which determines its retries and the effect of its errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Changes no document and can be repeated.
    Read,
    /// Advances a cursor, so a repetition would skip a batch.
    Advance,
    /// Writes one document. The server recognises a repetition.
    WriteOne,
    /// Like `WriteOne` with several documents or steps, so it can fail halfway.
    WriteBatch,
    /// Can fail halfway, and a repetition would take effect again.
    WriteMany,
}

impl Access {
    fn retry_policy(self) -> RetryPolicy {
        match self {
            Self::Read | Self::WriteOne | Self::WriteBatch => RetryPolicy::Always,
            Self::Advance | Self::WriteMany => RetryPolicy::IfUnsent,
        }
    }

    /// Returns the effect of an attempt that the server failed with `code`.
    fn effect_of(self, code: i32) -> Effect {
        if command_code::BEFORE_EXECUTION.contains(&code)
            || self == Self::WriteOne && !command_code::OUTCOME_UNKNOWN.contains(&code)
        {
            Effect::None
        } else {
            Effect::Unknown
        }
    }
}

/// An encoded command.
struct Request<'a> {
    /// The operation, for error messages.
    doing: &'a str,
    access: Access,
    command: Bytes,
}

/// A collection without the type of its documents.
#[derive(Clone, Debug)]
pub(super) struct Target {
    client: Client,
    namespace: Arc<str>,
    transaction: Option<Arc<Pinned>>,
    /// The time that queries read, instead of the present.
    at: Option<Timestamp>,
}

impl Target {
    pub(super) fn new(client: &Client, namespace: &str) -> Self {
        Self { client: client.clone(), namespace: namespace.into(), transaction: None, at: None }
    }

    /// Makes all commands part of a transaction.
    pub(super) fn within(self, transaction: Arc<Pinned>) -> Self {
        Self { transaction: Some(transaction), ..self }
    }

    /// Returns the same collection outside of any transaction.
    pub(super) fn outside(&self) -> Self {
        Self { transaction: None, ..self.clone() }
    }

    /// Returns the same collection at the end of a millisecond, outside of any transaction.
    pub(super) fn at(&self, time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = u32::try_from(since.as_secs()).unwrap_or(u32::MAX);
        let increment = ((since.subsec_millis() + 1) << COUNTER_BITS) - 1;
        Self { at: Some(Timestamp { time, increment }), ..self.outside() }
    }

    /// Whether queries read a snapshot, which the command `count` cannot.
    pub(super) fn reads_snapshot(&self) -> bool {
        self.transaction.is_some() || self.at.is_some()
    }

    pub(super) fn namespace(&self) -> &str {
        &self.namespace
    }

    pub(super) fn name(&self) -> &str {
        self.namespace.split_once('.').unwrap_or_default().1
    }

    /// Runs a command in the collection's database. Fails unless the reply has `ok: 1`.
    pub(super) async fn run(&self, access: Access, command: &Document) -> Result<Reply> {
        self.run_raw(access, encode(command)?).await
    }

    /// Like [`Target::run`], for an encoded command.
    pub(super) async fn run_raw(
        &self,
        access: Access,
        mut command: RawDocumentBuf,
    ) -> Result<Reply> {
        let name = command.iter().next().and_then(|first| Some(first.ok()?.0.as_str()));
        let doing = format!("{} on {}", name.unwrap_or_default(), self.namespace);
        let is_query = matches!(name, Some("find" | "aggregate")) && access == Access::Read;
        match self.at {
            Some(time) if is_query => {
                let concern = rawdoc! {"level": "snapshot", "atClusterTime": time};
                command.append(cstr!("readConcern"), concern);
            }
            Some(_) if !matches!(access, Access::Read | Access::Advance) => {
                return Err(Error::Invalid(format!("{doing}: a past state cannot be changed")));
            }
            _ => {}
        }
        if let Some(transaction) = &self.transaction {
            return self.run_in_transaction(&doing, transaction, command).await;
        }
        let mut tries = RetryState::new(&doing, self.client.api_timeout(), access.retry_policy());
        let first = self.first_endpoint(&command);
        let Some(mut lease) = tries.within(self.client.pool().lease(&first.1)).await else {
            return Err(tries.timed_out().with_effect(Effect::None));
        };
        if matches!(access, Access::WriteOne | Access::WriteBatch) {
            lease.session.txn_number += 1;
            lease.session.identify(&mut command);
        }
        let request = Request { doing: &doing, access, command: self.complete(command)? };
        let result = self.repeat(&request, first, &mut lease.session, &mut tries).await;
        self.client.pool().release(lease);
        result
    }

    /// Returns the endpoint to try first. Fetches the routes in the background if they are due.
    fn first_endpoint(&self, command: &RawDocumentBuf) -> (usize, Arc<str>) {
        if self.name() == "$cmd" {
            return self.client.any_endpoint();
        }
        let (routed, is_due) = self.client.pool().routes.find(&self.namespace, command);
        if is_due {
            let (client, namespace) = (self.client.clone(), Arc::clone(&self.namespace));
            tokio::spawn(async move {
                let reply =
                    client.run_command("admin", bson::doc! {"listRoutes": &*namespace}).await;
                client.pool().routes.set(&namespace, reply.ok().as_ref());
            });
        }
        routed.map_or_else(|| self.client.any_endpoint(), |endpoint| (ROUTED, endpoint))
    }

    /// Sends a command of a transaction once, to the transaction's server.
    async fn run_in_transaction(
        &self,
        doing: &str,
        transaction: &Pinned,
        mut command: RawDocumentBuf,
    ) -> Result<Reply> {
        let state = &mut *transaction.lock().await;
        if state.failure.is_some() || state.has_ended {
            return Err(Error::Invalid(format!("{doing}: the transaction has failed or ended")));
        }
        // This stays if the command is invalid or cancelled.
        state.failure = Some(Failure::Final);
        state.enrol(&mut command, self.client.pool().time());
        let request = Request { doing, access: Access::Advance, command: self.complete(command)? };
        let result = self.attempt(&request, state.endpoint.clone(), &mut state.session).await;
        state.note(&result);
        result.map_err(|error| error.with_effect(Effect::None))
    }

    /// Sends the commit or the abort of the transaction, if that has had a command.
    pub(super) async fn end_transaction(&self, name: &str, access: Access) -> Result<()> {
        let Some(transaction) = &self.transaction else { return Ok(()) };
        let state = &mut *transaction.lock().await;
        if std::mem::replace(&mut state.has_ended, true) || !state.has_started {
            return Ok(());
        }
        let mut command = encode(&bson::doc! {name: 1})?;
        state.enrol(&mut command, None);
        let request = Request { doing: name, access, command: self.complete(command)? };
        let (first, session) = (state.endpoint.clone(), &mut state.session);
        if access == Access::Advance {
            return self.attempt(&request, first, session).await.map(drop);
        }
        let mut tries = RetryState::new(name, self.client.api_timeout(), access.retry_policy());
        self.repeat(&request, first, session, &mut tries).await.map(drop).map_err(|error| {
            if !is_transient(&error) {
                return error;
            }
            state.failure = Some(Failure::Transient);
            error.with_effect(Effect::None)
        })
    }

    /// Sends a command to `endpoint`, and then to any server for as long as that is safe.
    async fn repeat(
        &self,
        request: &Request<'_>,
        mut endpoint: (usize, Arc<str>),
        session: &mut Session,
        tries: &mut RetryState<'_>,
    ) -> Result<Reply> {
        let result = loop {
            let failed = match tries.within(self.attempt(request, endpoint, session)).await {
                Some(Ok(reply)) => break Ok(reply),
                Some(Err(error)) => error,
                None => break Err(tries.timed_out()),
            };
            if let Err(error) = self.client.wait_before_retry(tries, failed).await {
                break Err(error);
            }
            endpoint = self.client.any_endpoint();
        };
        result.map_err(|error| match request.access {
            Access::Read | Access::Advance => error.with_effect(Effect::None),
            _ if tries.is_maybe_done() => error.with_effect(Effect::Unknown),
            _ => error,
        })
    }

    /// Adds the database.
    fn complete(&self, mut command: RawDocumentBuf) -> Result<Bytes> {
        let Some((database, _)) = self.namespace.split_once('.') else {
            let name = &self.namespace;
            return Err(Error::Invalid(format!("`{name}` is not of the form database.collection")));
        };
        command.append(cstr!("$db"), database);
        check_size("a command", &command, COMMAND_BYTES_MAX)?;
        Ok(command.into_bytes().into())
    }

    /// Sends a command once, and selects another server if a retry there could succeed.
    async fn attempt(
        &self,
        &Request { doing, access, ref command }: &Request<'_>,
        (position, endpoint): (usize, Arc<str>),
        session: &mut Session,
    ) -> Result<Reply> {
        let kept =
            session.conn.take().filter(|conn| conn.is_alive() && *conn.endpoint() == endpoint);
        let conn = kept.unwrap_or_else(|| self.client.private_conn(&endpoint, Duration::ZERO));
        let payload = std::slice::from_ref(command);
        let replied = conn.call(Kind::Command, &Done {}, payload, Duration::ZERO).await;
        let result = replied.map_err(|broken| broken.error(doing)).and_then(|frame| {
            decode_response::<Done>(doing, &frame)?;
            session.conn = Some(conn);
            Reply::new(doing, frame.payload.freeze()).check(|code| access.effect_of(code))
        });
        if let Some(time) =
            result.as_ref().ok().and_then(|it| it.get("operationTime")?.as_timestamp())
        {
            self.client.pool().observe(time);
        }
        if result.as_ref().is_err_and(Error::is_retryable) {
            self.client.skip_endpoint(position);
            self.client.pool().routes.set(&self.namespace, None);
        }
        result
    }
}

/// Encodes the fields of a command.
pub(super) fn encode(fields: &Document) -> Result<RawDocumentBuf> {
    RawDocumentBuf::try_from(fields).map_err(|error| Error::bson("encoding a command", &error))
}

/// Serializes a document of the application.
pub(super) fn serialize(document: &impl Serialize) -> Result<RawDocumentBuf> {
    let document = bson::serialize_to_raw_document_buf(document)
        .map_err(|error| Error::bson("serializing a document", &error))?;
    check_size("a document", &document, DOCUMENT_BYTES_MAX)?;
    Ok(document)
}

fn check_size(what: &'static str, document: &RawDocumentBuf, limit: usize) -> Result<()> {
    let bytes = document.as_bytes().len();
    if bytes > limit { Err(Error::TooLarge { what, bytes, limit }) } else { Ok(()) }
}
