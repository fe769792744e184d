//! A minimal client of MongoDB's protocol: `OP_MSG` with one body, without TLS or login.
//!
//! It shares no code with the server or with `millpond-client`. Like a driver, it numbers its
//! writes within a session, and sends a command again if the connection fails.

use anyhow::{Context, Result, anyhow, ensure};
use bson::{Binary, Document, RawDocument, RawDocumentBuf, Uuid, raw::cstr, rawdoc};
use bytes::BufMut;
use std::time::{Duration, Instant};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::{sleep, timeout},
};

const OP_MSG: u32 = 2013;
/// Length, request id, response to, opcode, flags and the kind of the section.
const PREFIX_BYTES: usize = 21;
const MESSAGE_BYTES_MAX: usize = 48_000_000;
/// The error code of a server that cannot reach the leader of a shard.
const HOST_UNREACHABLE: i32 = 6;
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A session with at most one connection, which is opened on demand.
pub(crate) struct Session {
    /// The servers; the first one is in use.
    servers: Vec<String>,
    database: &'static str,
    stream: Option<BufReader<TcpStream>>,
    id: RawDocumentBuf,
    txn_number: i64,
    request_id: u32,
    retry_for: Duration,
    retried: u64,
}

impl Session {
    /// Creates a session that tries `servers` in turn, for up to `retry_for` per command.
    pub(crate) fn new(servers: Vec<String>, database: &'static str, retry_for: Duration) -> Self {
        let id = rawdoc! {"id": Binary::from(Uuid::new())};
        Self {
            servers,
            database,
            stream: None,
            id,
            txn_number: 0,
            request_id: 0,
            retry_for,
            retried: 0,
        }
    }

    /// Returns the number of commands that needed more than one attempt.
    pub(crate) fn retried(&self) -> u64 {
        self.retried
    }

    /// Runs a retryable write with the write concern `majority`. Fails unless it affects exactly
    /// `count` documents.
    pub(crate) async fn write(&mut self, mut command: RawDocumentBuf, count: usize) -> Result<()> {
        self.txn_number += 1;
        command.append(cstr!("txnNumber"), self.txn_number);
        command.append(cstr!("writeConcern"), rawdoc! {"w": "majority", "j": true});
        let reply = self.run(command).await?;
        let is_done = usize::try_from(reply.get_i32("n")?) == Ok(count)
            && reply.get("writeErrors")?.is_none()
            && reply.get("writeConcernError")?.is_none();
        ensure!(is_done, "a write of {count} documents returned {}", Document::try_from(&reply)?);
        Ok(())
    }

    /// Runs a `find`, passes each document to `visit`, and returns their number.
    pub(crate) async fn find(
        &mut self,
        command: RawDocumentBuf,
        mut visit: impl FnMut(&RawDocument) -> Result<()>,
    ) -> Result<usize> {
        let collection = command.get_str("find")?.to_owned();
        let (mut reply, mut batch, mut count) = (self.run(command).await?, "firstBatch", 0);
        loop {
            let cursor = reply.get_document("cursor")?;
            for element in cursor.get_array(batch)? {
                visit(element?.as_document().context("a result is not a document")?)?;
                count += 1;
            }
            let (id, retried) = (cursor.get_i64("id")?, self.retried);
            if id == 0 {
                return Ok(count);
            }
            reply = self.run(rawdoc! {"getMore": id, "collection": &*collection}).await?;
            ensure!(self.retried == retried, "a batch of a cursor may have been lost");
            batch = "nextBatch";
        }
    }

    /// Runs a command, and returns its reply if it has `ok: 1`.
    pub(crate) async fn run(&mut self, mut command: RawDocumentBuf) -> Result<RawDocumentBuf> {
        command.append(cstr!("lsid"), &self.id);
        command.append(cstr!("$db"), self.database);
        let (deadline, retried) = (Instant::now() + self.retry_for, self.retried);
        loop {
            let error = match timeout(REPLY_TIMEOUT, self.exchange(&command)).await {
                Ok(Ok(reply)) if reply.get_f64("ok")? == 1.0 => return Ok(reply),
                Ok(Ok(reply)) => {
                    let (code, message) = (reply.get_i32("code")?, reply.get_str("errmsg")?);
                    ensure!(code == HOST_UNREACHABLE, "{message} (code {code})");
                    anyhow!("{message}")
                }
                Ok(Err(error)) => error,
                Err(_) => anyhow!("no reply within {REPLY_TIMEOUT:?}"),
            };
            self.stream = None;
            if Instant::now() >= deadline {
                return Err(error);
            }
            self.retried = retried + 1;
            self.servers.rotate_left(1);
            sleep(RETRY_DELAY).await;
        }
    }

    async fn exchange(&mut self, command: &RawDocument) -> Result<RawDocumentBuf> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => none.insert(connect(self.servers.first().context("no server")?).await?),
        };
        self.request_id = self.request_id.wrapping_add(1);
        round_trip(stream, self.request_id, command).await
    }
}

async fn connect(server: &str) -> Result<BufReader<TcpStream>> {
    let stream =
        TcpStream::connect(server).await.with_context(|| format!("connecting to {server}"))?;
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    round_trip(&mut stream, 0, &rawdoc! {"hello": 1, "$db": "admin"}).await?;
    Ok(stream)
}

async fn round_trip(
    stream: &mut BufReader<TcpStream>,
    request_id: u32,
    command: &RawDocument,
) -> Result<RawDocumentBuf> {
    let len = PREFIX_BYTES + command.as_bytes().len();
    let mut message = Vec::with_capacity(len);
    for word in [u32::try_from(len)?, request_id, 0, OP_MSG, 0] {
        message.put_u32_le(word);
    }
    message.put_u8(0);
    message.put_slice(command.as_bytes());
    stream.write_all(&message).await?;

    let mut prefix = [0; PREFIX_BYTES];
    stream.read_exact(&mut prefix).await.context("reading a reply")?;
    let word = |index: usize| u32::from_le_bytes(prefix.as_chunks().0[index]);
    let (len, is_reply) = (word(0) as usize, word(2) == request_id && word(3) == OP_MSG);
    ensure!(is_reply && (PREFIX_BYTES..=MESSAGE_BYTES_MAX).contains(&len), "invalid reply header");
    let mut body = vec![0; len - PREFIX_BYTES];
    stream.read_exact(&mut body).await.context("reading a reply")?;
    Ok(RawDocumentBuf::from_bytes(body)?)
}
