//! HTTP endpoints on the control thread: `/metrics`, `/livez`, `/readyz`, `/regionz`, `/version`,
//! and the [console](millpond_console).
//!
//! The node implements [`NodeView`] and calls [`serve`] on the control thread's tokio runtime.
//! Handlers never call into a core; they use the latest snapshots that the cores sent. At most
//! [`CONNECTIONS_MAX`] connections are open at a time, and a connection that is idle for
//! [`IDLE_TIMEOUT`] is closed.
//!
//! `/livez`, `/readyz` and `/regionz` need no authentication, because load balancers have no
//! certificates. The other endpoints require a client certificate if authentication is enabled
//! ([`HttpSecurity`]), and the console a login.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the control thread runs tokio"
)]

mod listener;
#[cfg(test)]
mod tests;

use crate::prometheus;
use axum::{
    Json, Router,
    extract::{
        ConnectInfo, FromRequestParts, Query, Request, State,
        connect_info::IntoMakeServiceWithConnectInfo,
    },
    http::{StatusCode, Uri, header, request::Parts},
    middleware::map_request,
    response::{IntoResponse, Response},
    routing::get,
};
use listener::{BoundedListener, Peer};
use millpond_metadata::security::PrincipalRules;
use millpond_runtime::tls::Tls;
use millpond_telemetry::metrics::CoreSnapshot;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{future::Future, io, sync::Arc, time::Duration};
use tokio::net::TcpListener;

/// Maximum number of open connections. At the limit, a new connection evicts the oldest.
pub const CONNECTIONS_MAX: usize = 64;
/// Time without reads or writes after which a connection is closed.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Software version and node identity, served at `/version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct About {
    /// Always `millpond`.
    pub name: &'static str,
    /// The software's version.
    pub version: String,
    /// Cluster ID.
    pub cluster_id: String,
    /// Node ID.
    pub node_id: u64,
    /// Number of cores.
    pub cores: u16,
    /// Start time, in ms since the Unix epoch.
    pub started_ms: i64,
}

/// Node state exposed over HTTP. Called on the control thread for every request, so it must not
/// block.
pub trait NodeView: millpond_console::Node {
    /// The newest snapshot of every core.
    fn cores(&self) -> Vec<CoreSnapshot>;
    /// Returns the reasons to restart the process (cores that have stopped reporting). Empty if the
    /// node is live.
    fn dead(&self) -> Vec<String>;
    /// Returns the reasons not to send traffic to the node: recovering, catching up on metadata,
    /// stopping, disk full. Empty if it is ready.
    fn unready(&self) -> Vec<String>;
    /// Returns the software version and node identity.
    fn about(&self) -> About;
}

/// TLS and authentication settings of the HTTP listener. The default is plaintext without
/// authentication.
#[derive(Clone, Debug, Default)]
pub struct HttpSecurity {
    /// TLS configuration; `None` means plaintext.
    pub tls: Option<Tls>,
    /// Whether endpoints other than the health probes require a node or client certificate.
    pub authenticate: bool,
    /// Rules that map a client certificate to a user.
    pub principals: PrincipalRules,
}

/// Serves until `stop` completes, then finishes in-flight requests.
pub async fn serve(
    listener: TcpListener,
    security: HttpSecurity,
    node: Arc<dyn NodeView>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    axum::serve(
        BoundedListener::new(listener, security, CONNECTIONS_MAX, IDLE_TIMEOUT),
        routes(node),
    )
    .with_graceful_shutdown(stop)
    .await
}

fn routes(node: Arc<dyn NodeView>) -> IntoMakeServiceWithConnectInfo<Router, Peer> {
    let console = millpond_console::routes(Arc::<dyn NodeView>::clone(&node))
        .layer(map_request(add_transport));
    let routes = Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/regionz", get(regionz))
        .route("/version", get(version))
        .fallback(unknown)
        .method_not_allowed_fallback(only_get)
        .with_state(node);
    routes.merge(console).into_make_service_with_connect_info()
}

async fn add_transport(ConnectInfo(peer): ConnectInfo<Peer>, mut request: Request) -> Request {
    request.extensions_mut().insert(peer.transport);
    request
}

/// Extractor that rejects unauthenticated clients if authentication is required.
struct Authenticated;

impl<S: Sync> FromRequestParts<S> for Authenticated {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        if parts
            .extensions
            .get::<ConnectInfo<Peer>>()
            .is_some_and(|ConnectInfo(peer)| peer.is_allowed)
        {
            return Ok(Self);
        }
        let body = json!({
            "error": format!("{} requires authentication", parts.uri.path()),
            "hint": "present a certificate signed by a CA in --tls-client-ca or --tls-node-ca; \
                     /livez and /readyz need no authentication",
        });
        Err((StatusCode::FORBIDDEN, Json(body)).into_response())
    }
}

type Node = State<Arc<dyn NodeView>>;

async fn metrics(_: Authenticated, State(node): Node) -> Response {
    let text = prometheus::render(&node.about().version, node.unready().is_empty(), node.cores());
    ([(header::CONTENT_TYPE, prometheus::CONTENT_TYPE)], text).into_response()
}

async fn livez(State(node): Node) -> Response {
    state("live", node.dead())
}

async fn readyz(State(node): Node) -> Response {
    state("ready", node.unready())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RegionQuery {
    topic: Option<String>,
}

/// Succeeds if clients should use this node's region; with a topic, if they should write to it here.
async fn regionz(
    ConnectInfo(peer): ConnectInfo<Peer>,
    State(node): Node,
    Query(query): Query<RegionQuery>,
) -> Response {
    let problem = region_problem(node.cores(), query.topic.as_deref());
    // The reasons name regions, and show which topics exist.
    let problem =
        problem.map(|why| if peer.is_allowed { why } else { "use another region".into() });
    state("preferred", node.dead().into_iter().chain(node.unready()).chain(problem).collect())
}

fn region_problem(cores: Vec<CoreSnapshot>, topic: Option<&str>) -> Option<String> {
    let Some(mut region) = cores.into_iter().find(|it| it.core == 0).and_then(|it| it.region)
    else {
        return Some("this cluster is not a region".into());
    };
    let unknown = || Some("no replicated topic has this name".into());
    region.problem.or_else(|| region.topics.remove(topic?).unwrap_or_else(unknown))
}

async fn version(_: Authenticated, State(node): Node) -> Json<About> {
    Json(node.about())
}

async fn unknown(uri: Uri) -> Response {
    let body = json!({
        "error": format!("{} not found", uri.path()),
        "hint": "the console is at /; try /metrics, /livez, /readyz, /regionz or /version; \
                 records and documents are served on the node's other ports",
    });
    (StatusCode::NOT_FOUND, Json(body)).into_response()
}

async fn only_get(uri: Uri) -> Response {
    let body = json!({ "error": format!("{} can only be read", uri.path()), "hint": "use GET" });
    (StatusCode::METHOD_NOT_ALLOWED, Json(body)).into_response()
}

/// 200 with `{"live":true}`, or 503 with the reasons.
fn state(what: &str, reasons: Vec<String>) -> Response {
    let code = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(json!({ what: reasons.is_empty(), "reasons": reasons }))).into_response()
}
