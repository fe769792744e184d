//! The client: server discovery, partition routing and shared connections.

use crate::{
    backoff::Backoff,
    conn::{Conn, ConnConfig, ConnError},
    error::{Effect, Error, Result},
    login::User,
    metadata::{Cache, TopicMeta},
    pool::Pool,
    tls::Tls,
};
use millpond_wire::{
    frame::Frame,
    messages::{self as wire, Failure, Kind, MetadataReply},
};
use prost::Message;
use std::{
    collections::HashMap,
    future::Future,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Delay before bootstrap also tries the next server while the previous one has not responded.
const BOOTSTRAP_STAGGER: Duration = Duration::from_millis(250);
/// Default port of a server.
pub const PORT_DEFAULT: u16 = 7400;

/// Connection, timeout and retry settings of a client. Created by [`Client::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect`"]
pub struct ClientBuilder {
    bootstrap: Vec<String>,
    conn: ConnConfig,
    api_timeout: Duration,
    backoff: Duration,
    backoff_max: Duration,
    metadata_age_max: Duration,
    rack: String,
    fail_on_full_disk: bool,
    pool_size_max: usize,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            bootstrap: Vec::new(),
            conn: ConnConfig {
                client_id: String::new(),
                connect_timeout: Duration::from_secs(10),
                request_timeout: Duration::from_secs(30),
                tls: None,
                user: None,
            },
            api_timeout: Duration::from_secs(60),
            backoff: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            metadata_age_max: Duration::from_secs(300),
            rack: String::new(),
            fail_on_full_disk: false,
            pool_size_max: 100,
        }
    }
}

impl ClientBuilder {
    /// Adds bootstrap servers, as a comma-separated list of `host:port` or `host`.
    ///
    /// May be called repeatedly. The other servers are discovered from metadata.
    pub fn bootstrap(mut self, servers: &str) -> Self {
        let servers = servers.split(',').map(str::trim).filter(|s| !s.is_empty());
        self.bootstrap.extend(servers.map(with_port));
        self
    }

    pub(crate) fn without_bootstrap(self) -> Self {
        Self { bootstrap: Vec::new(), ..self }
    }

    pub(crate) fn connect_within(&self) -> Duration {
        self.conn.connect_timeout
    }

    /// Names the application, for quotas, metrics and logs: at most 255 bytes. Default: empty.
    pub fn client_id(mut self, name: impl Into<String>) -> Self {
        self.conn.client_id = name.into();
        self
    }

    /// Enables TLS. Default: plaintext.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.conn.tls = Some(tls);
        self
    }

    /// Authenticates each connection as this user with SCRAM-SHA-512. Default: no authentication.
    ///
    /// The password is never sent, and a server that cannot prove that it has the credential is
    /// rejected. A wrong password fails immediately with
    /// [`Code::Unauthenticated`](crate::Code::Unauthenticated).
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.conn.user = Some(User::new(name.into(), password.into()));
        self
    }

    /// Sets the client's rack, as named by `millpond serve --rack`. Default: none.
    ///
    /// Replays prefer a replica in this rack to a leader in another.
    pub fn rack(mut self, rack: impl Into<String>) -> Self {
        self.rack = rack.into();
        self
    }

    /// Sets the timeout for connecting, including the handshake. Default: 10 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.conn.connect_timeout = timeout;
        self
    }

    /// Sets how long the oldest request may wait for its response before the connection is closed.
    /// Default: 30 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.conn.request_timeout = timeout;
        self
    }

    /// Sets the total timeout of a call, including retries. Default: 60 s.
    ///
    /// Produced records use [`delivery_timeout`](crate::ProducerBuilder::delivery_timeout) instead.
    pub fn api_timeout(mut self, timeout: Duration) -> Self {
        self.api_timeout = timeout;
        self
    }

    /// Sets the retry backoff, which starts at `first` and doubles up to `max`. Jitter shortens
    /// each delay by up to half. Default: 50 ms and 1 s.
    pub fn backoff(mut self, first: Duration, max: Duration) -> Self {
        (self.backoff, self.backoff_max) = (first, max.max(first));
        self
    }

    /// Sets the age at which topic metadata is refreshed even without errors. Default: 5 minutes.
    pub fn metadata_age_max(mut self, age: Duration) -> Self {
        self.metadata_age_max = age;
        self
    }

    /// Fails requests and produced records immediately with
    /// [`Code::DiskFull`](crate::Code::DiskFull) while the server's disk is full.
    ///
    /// By default they are retried until they time out, in case space is freed. Writes of documents
    /// always fail immediately.
    pub fn fail_on_full_disk(mut self) -> Self {
        self.fail_on_full_disk = true;
        self
    }

    /// Sets how many operations on documents run at a time, each on its own connection: at least
    /// one. Further operations wait. Default: 100.
    pub fn pool_size_max(mut self, connections: usize) -> Self {
        self.pool_size_max = connections;
        self
    }

    /// Connects to the first bootstrap server that responds.
    ///
    /// # Errors
    /// If no server responds within the API timeout, or a server rejects this client.
    pub async fn connect(mut self) -> Result<Client> {
        if self.bootstrap.is_empty() {
            self.bootstrap.push(with_port("127.0.0.1"));
        }
        let backoff = Backoff::new(self.backoff, self.backoff_max);
        let inner = Inner {
            bootstrap: self.bootstrap.iter().map(|s| Arc::from(s.as_str())).collect(),
            committer: backoff.random_number(),
            backoff,
            conns: Mutex::default(),
            pool: Pool::new(self.pool_size_max),
            cache: Cache::new(self.metadata_age_max),
            endpoint_cursor: AtomicUsize::new(0),
            commits: AtomicU64::new(1),
            config: self,
        };
        let client = Client { inner: Arc::new(inner) };
        client.bootstrap_metadata().await?;
        Ok(client)
    }
}

/// Appends the default port if `server` has none, and brackets a bare IPv6 address.
fn with_port(server: &str) -> String {
    let is_v6 = server.parse::<std::net::Ipv6Addr>().is_ok();
    let has_port = server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match (is_v6, has_port) {
        (true, _) => format!("[{server}]:{PORT_DEFAULT}"),
        (false, true) => server.to_owned(),
        (false, false) => format!("{server}:{PORT_DEFAULT}"),
    }
}

/// The kind of traffic on a connection. Responses arrive in order, so slow requests get a separate
/// connection to avoid head-of-line blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ConnKind {
    /// General requests.
    Control,
    /// Produced batches.
    Produce,
}

struct Slot {
    conn: Conn,
    /// Number of consecutive connection failures.
    failures: u32,
}

impl Slot {
    /// Returns the rest of the backoff. Time since the connection failed counts towards it.
    fn reconnect_delay(&self, backoff: &Backoff) -> Duration {
        backoff.after(self.failures).saturating_sub(self.conn.dead_for())
    }
}

struct Inner {
    config: ClientBuilder,
    bootstrap: Vec<Arc<str>>,
    backoff: Backoff,
    conns: Mutex<HashMap<(Arc<str>, ConnKind), Slot>>,
    pool: Pool,
    cache: Cache,
    /// Index of the endpoint used for requests that any server can handle. Advances on failure.
    endpoint_cursor: AtomicUsize,
    /// Random id that identifies this client in offset commits.
    committer: u64,
    /// Sequence number of offset commits. Lets the server distinguish a delayed commit from a newer
    /// one.
    commits: AtomicU64,
}

/// A client of a Millpond server or cluster. Cheap to clone; clones share connections and topic
/// metadata.
///
/// Must be used within a tokio runtime. Connections close when the last clone, and the last
/// producer, consumer or replay created from it, is dropped.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("bootstrap", &self.inner.bootstrap).finish_non_exhaustive()
    }
}

/// Whether a request may be retried after its response was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// The request is read-only or idempotent.
    Always,
    /// The request is retried only if none of its bytes were sent.
    IfUnsent,
}

impl Client {
    /// Connects to `servers`: `host`, `host:port`, or several with commas. See [`Client::builder`]
    /// for settings.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn connect(servers: &str) -> Result<Self> {
        Self::builder().bootstrap(servers).connect().await
    }

    /// Returns a builder for a client with custom settings.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Fetches metadata for `topics`, or for all non-internal topics if the list is empty. An
    /// unknown topic has its `failure` set.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn metadata(&self, topics: &[&str]) -> Result<MetadataReply> {
        let topics = topics.iter().map(|t| (*t).to_owned()).collect();
        let request =
            wire::Metadata { topics, rack: self.inner.config.rack.clone(), ..<_>::default() };
        self.request_metadata(request).await
    }

    /// Logs in on a new connection. Open connections outlast a change of the user's password.
    ///
    /// # Errors
    /// [`Code::Unauthenticated`](crate::Code::Unauthenticated) if the login is refused.
    pub async fn check_login(&self) -> Result<()> {
        let conn = self.private_conn(&self.any_endpoint().1, Duration::ZERO);
        let replied = conn.call(Kind::Ping, &wire::Ping {}, &[], Duration::ZERO).await;
        replied.map(drop).map_err(|broken| broken.error("logging in"))
    }

    /// Total timeout of a call, including retries.
    pub(crate) fn api_timeout(&self) -> Duration {
        self.inner.config.api_timeout
    }

    /// Whether `error` is returned immediately even though a retry might succeed.
    pub(crate) fn fails_fast(&self, error: &Error) -> bool {
        self.inner.config.fail_on_full_disk && error.code() == Some(wire::Code::DiskFull)
    }

    pub(crate) fn client_id(&self) -> &str {
        &self.inner.config.conn.client_id
    }

    /// Returns this client's committer id and the sequence number of its next offset commit.
    pub(crate) fn next_commit(&self) -> (u64, u64) {
        (self.inner.committer, self.inner.commits.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.inner.pool
    }

    pub(crate) fn backoff(&self) -> &Backoff {
        &self.inner.backoff
    }

    pub(crate) async fn request_metadata(&self, request: wire::Metadata) -> Result<MetadataReply> {
        let reply: MetadataReply = self
            .request("fetching metadata", Kind::Metadata, &request, RetryPolicy::Always)
            .await?;
        self.inner.cache.update(&reply);
        Ok(reply)
    }

    /// Returns a topic's cached metadata, fetching it if it is missing or expired.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<TopicMeta>> {
        match self.inner.cache.topic(name) {
            Some(topic) => Ok(topic),
            None => self.refresh_topic(name).await,
        }
    }

    /// Removes a topic from the metadata cache.
    pub(crate) fn forget_topic(&self, name: &str) {
        self.inner.cache.forget(name);
    }

    /// Refreshes a topic's metadata. Fails if the topic does not exist.
    pub(crate) async fn refresh_topic(&self, name: &str) -> Result<Arc<TopicMeta>> {
        let mut reply = self.metadata(&[name]).await?;
        if let Some(failure) =
            reply.topics.iter_mut().find_map(|t| t.failure.take().filter(|_| t.name == name))
        {
            return Err(Error::refused(format!("looking up {name}"), failure));
        }
        self.inner.cache.topic_of_any_age(name).ok_or_else(|| Error::Protocol {
            doing: format!("looking up {name}"),
            endpoint: "the server".into(),
            what: "metadata response lacks the requested topic".into(),
        })
    }

    /// Returns the shared connection to an endpoint, opening a new one if needed.
    pub(crate) fn conn(&self, endpoint: &Arc<str>, conn_kind: ConnKind) -> Conn {
        let mut conns = self.inner.conns.lock().expect("no code panics while it holds this lock");
        let slot = conns.entry((Arc::clone(endpoint), conn_kind));
        let slot = slot.or_insert_with(|| Slot {
            conn: self.private_conn(endpoint, Duration::ZERO),
            failures: 0,
        });
        if !slot.conn.is_alive() {
            slot.failures = if slot.conn.was_connected() { 1 } else { slot.failures + 1 };
            slot.conn = self.private_conn(endpoint, slot.reconnect_delay(&self.inner.backoff));
        }
        slot.conn.clone()
    }

    /// Aborts a pending reconnect to a previously failed endpoint, so that its queued requests fail
    /// immediately. Called when new metadata routes them elsewhere.
    pub(crate) fn abort_reconnect(&self, endpoint: &Arc<str>, conn_kind: ConnKind) {
        let conns = self.inner.conns.lock().expect("no code panics while it holds this lock");
        let failing = conns
            .get(&(Arc::clone(endpoint), conn_kind))
            .filter(|slot| slot.failures > 0)
            .map(|slot| slot.conn.clone());
        drop(conns);
        if let Some(conn) = failing {
            conn.abandon();
        }
    }

    /// Opens a dedicated connection, which starts connecting after `delay`.
    pub(crate) fn private_conn(&self, endpoint: &Arc<str>, delay: Duration) -> Conn {
        Conn::open(Arc::clone(endpoint), self.inner.config.conn.clone(), delay)
    }

    /// Returns the cursor and the current endpoint for requests that any server can handle.
    pub(crate) fn any_endpoint(&self) -> (usize, Arc<str>) {
        let cursor = self.inner.endpoint_cursor.load(Ordering::Relaxed);
        let discovered = self.inner.cache.endpoints();
        let all = self.inner.bootstrap.len() + discovered.len();
        let n = cursor % all;
        let endpoint = self
            .inner
            .bootstrap
            .get(n)
            .unwrap_or_else(|| &discovered[n - self.inner.bootstrap.len()]);
        (cursor, Arc::clone(endpoint))
    }

    /// Advances past the endpoint at `cursor`, unless another request already has.
    pub(crate) fn skip_endpoint(&self, cursor: usize) {
        let _ = self.inner.endpoint_cursor.compare_exchange(
            cursor,
            cursor.wrapping_add(1),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    /// Sends a request once to the current endpoint, and advances to the next endpoint on failure.
    async fn try_any<Q: Message>(&self, kind: Kind, request: &Q) -> Result<Frame, ConnError> {
        let (cursor, endpoint) = self.any_endpoint();
        let replied =
            self.conn(&endpoint, ConnKind::Control).call(kind, request, &[], Duration::ZERO).await;
        if replied.is_err() {
            self.skip_endpoint(cursor);
        }
        replied
    }

    /// Sends a request to any server, retrying as the policy and the API timeout allow.
    pub(crate) async fn request<Q: Message, A: Message + Default>(
        &self,
        doing: &str,
        kind: Kind,
        request: &Q,
        repeat: RetryPolicy,
    ) -> Result<A> {
        let mut tries = RetryState::new(doing, self.inner.config.api_timeout, repeat);
        loop {
            let Some(replied) = tries.within(self.try_any(kind, request)).await else {
                return Err(tries.timed_out());
            };
            let failed = match replied
                .map_err(|broken| broken.error(doing))
                .and_then(|frame| decode_response(doing, &frame))
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            self.wait_before_retry(&mut tries, failed).await?;
        }
    }

    /// Sleeps before the next attempt, or returns the error if no retry is allowed.
    pub(crate) async fn wait_before_retry(
        &self,
        tries: &mut RetryState<'_>,
        failed: Error,
    ) -> Result<()> {
        if self.fails_fast(&failed) {
            return Err(failed);
        }
        let wait = self.inner.backoff.after(tries.failures + 1).max(failed.retry_after());
        tries.failed(failed, wait)?;
        tokio::time::sleep(wait).await;
        Ok(())
    }

    /// Requests metadata from the bootstrap servers until one responds. Fails immediately if all
    /// refuse the connection.
    ///
    /// Attempts run concurrently, [`BOOTSTRAP_STAGGER`] apart, because detecting a dead server can
    /// take the whole connect timeout.
    async fn bootstrap_metadata(&self) -> Result<()> {
        const DOING: &str = "connecting";
        let request = wire::Metadata::default();
        let mut attempts = JoinSet::new();
        for (n, endpoint) in self.inner.bootstrap.iter().cloned().enumerate() {
            let (client, request) = (self.clone(), request.clone());
            attempts.spawn(async move {
                tokio::time::sleep(BOOTSTRAP_STAGGER * n as u32).await;
                let mut replied = client
                    .conn(&endpoint, ConnKind::Control)
                    .call(Kind::Metadata, &request, &[], Duration::ZERO)
                    .await;
                if replied.is_err() {
                    replied = client
                        .conn(&endpoint, ConnKind::Control)
                        .call(Kind::Metadata, &request, &[], Duration::ZERO)
                        .await;
                }
                (
                    n,
                    replied
                        .map_err(|broken| broken.error(DOING))
                        .and_then(|frame| decode_response::<MetadataReply>(DOING, &frame)),
                )
            });
        }
        let mut last = None;
        while let Some(joined) = attempts.join_next().await {
            match joined.expect("bootstrap tasks do not panic and are never aborted") {
                (n, Ok(reply)) => {
                    self.inner.endpoint_cursor.store(n, Ordering::Relaxed);
                    self.inner.cache.update(&reply);
                    return Ok(());
                }
                (_, Err(error)) if error.is_retryable() => last = Some(error),
                (_, Err(error)) => return Err(error),
            }
        }
        // Wait for a server that is starting, but report an unreachable one immediately.
        match last {
            Some(error @ Error::Connect { .. }) => Err(error),
            _ => self.request_metadata(request).await.map(|_| ()),
        }
    }
}

/// Retry state of one call.
pub(crate) struct RetryState<'a> {
    doing: &'a str,
    began: Instant,
    allowed: Duration,
    repeat: RetryPolicy,
    failures: u32,
    last: Option<Error>,
    maybe_done: bool,
}

impl<'a> RetryState<'a> {
    pub(crate) fn new(doing: &'a str, allowed: Duration, repeat: RetryPolicy) -> Self {
        Self {
            doing,
            began: Instant::now(),
            allowed,
            repeat,
            failures: 0,
            last: None,
            maybe_done: false,
        }
    }

    /// Runs one attempt within the remaining time. Returns `None` on timeout.
    pub(crate) async fn within<T>(&mut self, one: impl Future<Output = T>) -> Option<T> {
        let left = self.allowed.saturating_sub(self.began.elapsed());
        let done = tokio::time::timeout(left, one).await.ok();
        // An attempt that timed out may have been sent.
        self.maybe_done |= done.is_none();
        done
    }

    /// Records a failed attempt. Returns an error if no retry should follow after `wait`.
    pub(crate) fn failed(&mut self, error: Error, wait: Duration) -> Result<()> {
        self.failures += 1;
        let unknown = error.effect() == Effect::Unknown;
        if !error.is_retryable() || (unknown && self.repeat == RetryPolicy::IfUnsent) {
            return Err(error);
        }
        self.maybe_done |= unknown;
        self.last = Some(error);
        if self.began.elapsed() + wait >= self.allowed { Err(self.timed_out()) } else { Ok(()) }
    }

    /// Whether an earlier attempt may have taken effect.
    pub(crate) fn is_maybe_done(&self) -> bool {
        self.maybe_done
    }

    pub(crate) fn timed_out(&mut self) -> Error {
        Error::Timeout {
            doing: self.doing.into(),
            after: self.allowed,
            last: self.last.take().map(Box::new),
            effect: if self.maybe_done { Effect::Unknown } else { Effect::None },
        }
    }
}

/// Decodes a response frame into its message, or into the error it carries.
pub(crate) fn decode_response<A: Message + Default>(doing: &str, frame: &Frame) -> Result<A> {
    let malformed = |e: millpond_wire::frame::FrameError| Error::Protocol {
        doing: doing.into(),
        endpoint: "the server".into(),
        what: e.to_string(),
    };
    if frame.flags.is_failure() {
        return Err(Error::refused(doing, frame.message::<Failure>().map_err(malformed)?));
    }
    frame.message().map_err(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bootstrap_addresses() {
        let b = Client::builder().bootstrap("a, b:1 ,::1").bootstrap("[::1]:9");
        assert_eq!(b.bootstrap, ["a:7400", "b:1", "[::1]:7400", "[::1]:9"]);
    }

    /// A connection that failed while unused reconnects without backoff when it is needed again.
    #[tokio::test]
    async fn reconnect_skips_elapsed_backoff() {
        let (short, long) = (Duration::from_millis(10), Duration::from_secs(3_600));
        let conn = Conn::open("unused:1".into(), Client::builder().conn, long);
        conn.abandon();
        let slot = Slot { conn, failures: 1 };
        tokio::time::sleep(short).await;
        assert_eq!(slot.reconnect_delay(&Backoff::new(short, short)), Duration::ZERO);
        assert!(!slot.reconnect_delay(&Backoff::new(long, long)).is_zero());
    }

    #[tokio::test]
    async fn unwritten_request_may_arrive_until_its_connection_closes() {
        let never = Duration::from_secs(3_600);
        let conn = Conn::open("unused:1".into(), Client::builder().conn, never);
        let sent = conn.submit(Kind::Ping, &wire::Ping {}, &[], Duration::ZERO, None);
        assert!(sent.may_arrive());
        conn.abandon();
        assert!(!sent.may_arrive());
    }
}
