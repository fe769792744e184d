//! Logins. A session is a client of the node, and a random token selects it.
//!
//! The page sends the token in a header. A cookie would also reach the other ports of the host. If
//! the node needs no authentication, all requests share one client.

use crate::failure::{Failure, Result};
use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, FromRequestParts, State},
    http::{HeaderMap, StatusCode, header, request::Parts},
    routing::post,
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use millpond_client::{Client, Code, Tls};
use ring::{
    digest::{SHA256, digest},
    rand::{SecureRandom, SystemRandom},
};
use serde::Deserialize;
use serde_json::json;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::{OnceCell, Semaphore};

/// Sessions of the node, and of one user. A further login ends the least recently used one.
const SESSIONS_MAX: usize = 256;
const USER_SESSIONS_MAX: usize = 8;
/// How long a session lasts without a request, and at most.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// How long a session can outlast the deletion of its user, or a change of the password.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Logins that are checked at a time, and how long a refused one keeps its turn.
const LOGINS_MAX: usize = 4;
const REFUSAL_DELAY: Duration = Duration::from_millis(250);
const LOGIN_BYTES_MAX: usize = 4096;
/// How long an operation may take, with its retries.
const API_TIMEOUT: Duration = Duration::from_secs(20);

/// The node that serves the console.
pub trait Node: Send + Sync + 'static {
    /// Returns how clients reach it, or why it does not serve them.
    fn address(&self) -> std::result::Result<Address, String>;
    /// Returns the bytes by which its process could grow within its memory limit.
    fn spare_memory(&self) -> usize;
}

/// How the console connects to its node.
#[derive(Clone, Debug)]
pub struct Address {
    /// The host and the port.
    pub server: String,
    /// The id of the node.
    pub node_id: u64,
    /// Whether clients must log in.
    pub needs_login: bool,
    /// Whether roles and ACLs restrict users.
    pub checks_rights: bool,
    /// The file of the node's certificate, if it has TLS.
    pub certificate: Option<PathBuf>,
    /// The file of the authority of the other nodes.
    pub authority: Option<PathBuf>,
}

impl Address {
    async fn connect(&self, login: Option<&Login>) -> Result<Client> {
        let mut builder = Client::builder()
            .bootstrap(&self.server)
            .client_id("millpond-console")
            .connect_timeout(Duration::from_secs(2))
            .api_timeout(API_TIMEOUT)
            .pool_size_max(8)
            .fail_on_full_disk();
        if let Some(certificate) = &self.certificate {
            let tls = Tls::with_certificate(certificate, self.authority.as_deref());
            builder =
                builder.tls(tls.map_err(|why| unavailable(format!("cannot use TLS: {why}")))?);
        }
        if let Some(Login { user, password }) = login {
            builder = builder.user(user, password);
        }
        Ok(builder.connect().await?)
    }
}

/// The hash of a token, so that the time of a lookup reveals nothing about tokens.
type Key = Vec<u8>;

fn key_of(token: &str) -> Key {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

/// Returns the key of the session whose token a request has.
fn key_in(headers: &HeaderMap) -> Option<Key> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ").map(key_of)
}

fn unavailable(why: String) -> Failure {
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, why, "")
}

struct Session {
    user: String,
    client: Client,
    began: Instant,
    used: Instant,
    checked: Instant,
}

impl Session {
    /// Returns the user, the client, and whether the caller must check the login.
    fn begin_request(&mut self) -> (String, Client, bool) {
        self.used = Instant::now();
        let is_due = self.checked.elapsed() >= CHECK_INTERVAL;
        if is_due {
            self.checked = self.used;
        }
        (self.user.clone(), self.client.clone(), is_due)
    }
}

/// The sessions of a node.
pub(crate) struct Sessions {
    node: Arc<dyn Node>,
    open: Mutex<BTreeMap<Key, Session>>,
    anonymous: OnceCell<Client>,
    logins: Semaphore,
}

impl Sessions {
    pub(crate) fn new(node: Arc<dyn Node>) -> Self {
        let logins = Semaphore::new(LOGINS_MAX);
        Self { node, open: Mutex::default(), anonymous: OnceCell::new(), logins }
    }

    fn address(&self) -> Result<Address> {
        self.node.address().map_err(|why| unavailable(format!("the node is not ready: {why}")))
    }

    /// Returns the sessions that have not expired.
    fn open(&self) -> MutexGuard<'_, BTreeMap<Key, Session>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, it| it.used.elapsed() < IDLE_TIMEOUT && it.began.elapsed() < LIFETIME);
        open
    }

    /// Returns the user and the client of a request's session, unless its login is no longer valid.
    async fn find(&self, headers: &HeaderMap) -> Option<(String, Client)> {
        let key = key_in(headers)?;
        let (user, client, is_due) = self.open().get_mut(&key).map(Session::begin_request)?;
        if is_due
            && client.check_login().await.is_err_and(|it| it.code() == Some(Code::Unauthenticated))
        {
            self.open().remove(&key);
            return None;
        }
        Some((user, client))
    }

    /// Adds a session, and returns its token.
    fn add(&self, user: String, client: Client) -> Result<String> {
        let mut random = [0; 32];
        SystemRandom::new().fill(&mut random).map_err(|_| unavailable("no randomness".into()))?;
        let token = BASE64_URL_SAFE_NO_PAD.encode(random);
        let mut open = self.open();
        let has_most = open.values().filter(|it| it.user == user).count() >= USER_SESSIONS_MAX;
        let is_full = open.len() >= SESSIONS_MAX;
        let candidates =
            open.iter().filter(|(_, it)| if has_most { it.user == user } else { is_full });
        if let Some(oldest) = candidates.min_by_key(|(_, it)| it.used).map(|(key, _)| key.clone()) {
            open.remove(&oldest);
        }
        let now = Instant::now();
        open.insert(key_of(&token), Session { user, client, began: now, used: now, checked: now });
        Ok(token)
    }
}

/// The client of a request's session. A request without one is refused before its body is read.
pub(crate) struct Caller(pub(crate) Client);

impl FromRequestParts<Arc<Sessions>> for Caller {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, sessions: &Arc<Sessions>) -> Result<Self> {
        let address = sessions.address()?;
        if !address.needs_login {
            let client = sessions.anonymous.get_or_try_init(|| address.connect(None)).await?;
            return Ok(Self(client.clone()));
        }
        let found = sessions.find(&parts.headers).await.map(|(_, client)| Self(client));
        found.ok_or_else(|| Failure::new(StatusCode::UNAUTHORIZED, "you are not logged in", ""))
    }
}

pub(crate) fn routes() -> Router<Arc<Sessions>> {
    Router::new()
        .route("/session", post(describe))
        .route("/login", post(log_in))
        .route("/logout", post(log_out))
        .layer(DefaultBodyLimit::max(LOGIN_BYTES_MAX))
}

async fn describe(State(sessions): State<Arc<Sessions>>, headers: HeaderMap) -> Result {
    let address = sessions.address()?;
    let user = sessions.find(&headers).await.map(|(user, _)| user);
    Ok(Json(json!({
        "needsLogin": address.needs_login, "checksRights": address.checks_rights,
        "user": user, "node": address.node_id,
    })))
}

#[derive(Deserialize)]
struct Login {
    user: String,
    password: String,
}

async fn log_in(State(sessions): State<Arc<Sessions>>, Json(login): Json<Login>) -> Result {
    let address = sessions.address()?;
    if !address.needs_login {
        return Err(Failure::invalid("this node needs no login"));
    }
    let _turn = sessions.logins.acquire().await;
    let connected = address.connect(Some(&login)).await;
    if connected.is_err() {
        tokio::time::sleep(REFUSAL_DELAY).await;
    }
    let token = sessions.add(login.user, connected?)?;
    Ok(Json(json!({ "token": token })))
}

async fn log_out(State(sessions): State<Arc<Sessions>>, headers: HeaderMap) -> Result {
    if let Some(key) = key_in(&headers) {
        sessions.open().remove(&key);
    }
    Ok(Json(json!({})))
}
