use super::*;
use millpond_runtime::tls::TlsFiles;
use millpond_telemetry::metrics::CoreSnapshot;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
};
use std::{net::SocketAddr, path::Path, sync::Mutex};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    sync::oneshot,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, RootCertStore, crypto::ring, pki_types::PrivatePkcs8KeyDer},
};

#[derive(Default)]
struct FakeNode {
    unready: Mutex<Vec<String>>,
    dead: Mutex<Vec<String>>,
}

impl millpond_console::Node for FakeNode {
    fn spare_memory(&self) -> usize {
        0
    }

    fn address(&self) -> Result<millpond_console::Address, String> {
        Err("starting".into())
    }
}

impl NodeView for FakeNode {
    fn cores(&self) -> Vec<CoreSnapshot> {
        vec![CoreSnapshot { bytes_in: 7, ..CoreSnapshot::new(3) }]
    }
    fn dead(&self) -> Vec<String> {
        self.dead.lock().expect("no test panics with it").clone()
    }
    fn unready(&self) -> Vec<String> {
        self.unready.lock().expect("no test panics with it").clone()
    }
    fn about(&self) -> About {
        About {
            name: "millpond",
            version: "9.9.9".into(),
            cluster_id: "c".into(),
            node_id: 1,
            cores: 2,
            started_ms: 5,
        }
    }
}

type Server = (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<io::Result<()>>);

async fn start(node: Arc<FakeNode>, security: HttpSecurity) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let at = listener.local_addr().expect("bound");
    let (stop, stopped) = oneshot::channel();
    let server = tokio::spawn(serve(listener, security, node, async {
        stopped.await.ok();
    }));
    (at, stop, server)
}

/// Sends one request as bytes and returns status, head and body.
async fn send_request(at: SocketAddr, line: &str) -> (u16, String, String) {
    send_request_on(TcpStream::connect(at).await.expect("it listens"), line).await
}

/// Like `send_request`, on an existing connection.
async fn send_request_on(
    mut conn: impl AsyncRead + AsyncWrite + Unpin,
    line: &str,
) -> (u16, String, String) {
    let request = format!("{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    conn.write_all(request.as_bytes()).await.expect("sent");
    let mut reply = String::new();
    conn.read_to_string(&mut reply).await.expect("answered");
    let (head, body) = reply.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|s| s.parse().ok()).expect("a status");
    (status, head.to_owned(), body.to_owned())
}

fn parsed(body: &str) -> serde_json::Value {
    serde_json::from_str(body).expect("json")
}

#[tokio::test]
async fn each_endpoint_responds() {
    let node = Arc::new(FakeNode::default());
    let (at, stop, server) = start(node.clone(), HttpSecurity::default()).await;

    let (status, head, body) = send_request(at, "GET /metrics").await;
    assert_eq!(status, 200);
    assert!(head.contains(prometheus::CONTENT_TYPE), "{head}");
    assert!(
        body.contains("millpond_received_bytes_total{core=\"3\"} 7") && body.ends_with("# EOF\n")
    );

    assert_eq!(parsed(&send_request(at, "GET /version").await.2)["version"], "9.9.9");
    let (status, _, body) = send_request(at, "GET /readyz").await;
    assert_eq!((status, parsed(&body)["ready"].as_bool()), (200, Some(true)));

    node.unready.lock().expect("ours").push("disk full".into());
    let (status, _, body) = send_request(at, "GET /readyz").await;
    assert_eq!((status, parsed(&body)["reasons"][0].as_str()), (503, Some("disk full")));
    assert!(send_request(at, "GET /metrics").await.2.contains("\nmillpond_ready 0\n"));
    assert_eq!(send_request(at, "GET /livez").await.0, 200, "not ready is not dead");
    node.dead.lock().expect("ours").push("core 1 is silent".into());
    assert_eq!(send_request(at, "GET /livez").await.0, 503);

    let (status, _, body) = send_request(at, "GET /metric").await;
    assert_eq!(status, 404);
    assert!(parsed(&body)["hint"].as_str().is_some_and(|h| h.contains("/metrics")));
    let (status, _, body) = send_request(at, "POST /metrics").await;
    assert_eq!((status, parsed(&body)["hint"].as_str()), (405, Some("use GET")));
    assert_eq!(send_request(at, "nonsense").await.0, 400);

    stop.send(()).expect("it runs");
    server.await.expect("no panic").expect("no error");
}

/// Idle connections must not block a probe, even at the connection limit.
#[tokio::test]
async fn connection_past_the_limit_evicts_the_oldest() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let at = listener.local_addr().expect("bound");
    let bounded =
        BoundedListener::new(listener, HttpSecurity::default(), 2, Duration::from_secs(3_600));
    let server =
        tokio::spawn(axum::serve(bounded, routes(Arc::new(FakeNode::default()))).into_future());

    let mut idle = [
        TcpStream::connect(at).await.expect("it listens"),
        TcpStream::connect(at).await.expect("it listens"),
    ];
    idle[0].write_all(b"GET /livez HT").await.expect("half a request");
    let response = tokio::time::timeout(Duration::from_secs(60), send_request(at, "GET /livez"));
    assert_eq!(response.await.expect("idle connections do not block the probe").0, 200);
    let mut rest = Vec::new();
    idle[0].read_to_end(&mut rest).await.ok();
    assert!(!String::from_utf8_lossy(&rest).contains("200 OK"));
    server.abort();
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let at = listener.local_addr().expect("bound");
    let bounded =
        BoundedListener::new(listener, HttpSecurity::default(), 2, Duration::from_millis(200));
    let server =
        tokio::spawn(axum::serve(bounded, routes(Arc::new(FakeNode::default()))).into_future());
    let mut idle = TcpStream::connect(at).await.expect("it listens");
    idle.write_all(b"GET /livez HT").await.expect("half a request");
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).await.ok();
    assert!(!String::from_utf8_lossy(&rest).contains("200 OK"));
    server.abort();
}

/// A certificate authority for tests.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(
            CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key"))
                .expect("signed by itself"),
        )
    }

    fn sign(&self, name: &str) -> (Certificate, KeyPair) {
        let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        (params.signed_by(&key, &self.0).expect("signed"), key)
    }

    /// Writes the TLS files of a node signed by this CA, with `clients` as the client CA.
    fn node(&self, dir: &Path, clients: Option<&Self>) -> TlsFiles {
        let put = |name: &str, text: String| {
            let path = dir.join(name);
            std::fs::write(&path, text).expect("written");
            path
        };
        let (cert, key) = self.sign("node");
        TlsFiles {
            cert: put("cert", cert.pem()),
            key: put("key", key.serialize_pem()),
            node_ca: Some(put("nodes", self.0.pem())),
            client_ca: clients.map(|clients| put("clients", clients.0.pem())),
            optional: false,
        }
    }

    /// Returns a connector that trusts this CA and presents the given client certificate, if any.
    fn trusting(&self, client_cert: Option<(Certificate, KeyPair)>) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).expect("an authority");
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions();
        let config = config.expect("its versions").with_root_certificates(roots);
        let config = match client_cert {
            None => config.with_no_client_auth(),
            Some((cert, key)) => config
                .with_client_auth_cert(
                    vec![cert.der().clone()],
                    PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
                )
                .expect("a pair"),
        };
        TlsConnector::from(Arc::new(config))
    }
}

async fn connect(connector: &TlsConnector, at: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
    connector.connect("localhost".try_into().expect("a name"), TcpStream::connect(at).await?).await
}

/// A node certificate, or a client certificate that maps to a user, gives access to all endpoints.
/// Other TLS clients reach only the probes. Plaintext clients are rejected unless TLS is optional.
#[tokio::test]
async fn metrics_and_version_require_a_certificate() {
    let (nodes, clients, dir) =
        (Authority::new(), Authority::new(), tempfile::tempdir().expect("a directory"));
    let files = nodes.node(dir.path(), Some(&clients));
    let security = |optional| HttpSecurity {
        tls: Some(Tls::read(&TlsFiles { optional, ..files.clone() }).expect("good files")),
        authenticate: true,
        principals: PrincipalRules(vec!["RULE:CN=(ann)/$1/".parse().expect("a rule")]),
    };
    let (at, stop, server) = start(Arc::default(), security(false)).await;
    for (client_cert, status) in [
        (None, 403),
        (Some(nodes.sign("any")), 200),
        (Some(clients.sign("ann")), 200),
        (Some(clients.sign("bob")), 403),
    ] {
        let connector = nodes.trusting(client_cert);
        for (page, status) in
            [("/livez", 200), ("/readyz", 200), ("/metrics", status), ("/version", status)]
        {
            assert_eq!(
                send_request_on(
                    connect(&connector, at).await.expect("it is let in"),
                    &format!("GET {page}")
                )
                .await
                .0,
                status,
                "{page}"
            );
        }
    }
    let mut untrusted = connect(&nodes.trusting(Some(Authority::new().sign("ann"))), at)
        .await
        .expect("client side of the handshake completes");
    assert!(untrusted.read(&mut [0; 1]).await.is_err(), "untrusted certificate is rejected");
    let mut clear = TcpStream::connect(at).await.expect("it listens");
    clear.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("sent");
    let mut received = Vec::new();
    clear.read_to_end(&mut received).await.ok();
    assert!(!received.starts_with(b"HTTP"), "at most a TLS alert");
    stop.send(()).expect("it runs");
    server.await.expect("no panic").expect("no error");

    let (at, _stop, _server) = start(Arc::default(), security(true)).await;
    assert_eq!(
        (send_request(at, "GET /livez").await.0, send_request(at, "GET /metrics").await.0),
        (200, 403)
    );
    assert_eq!(
        send_request_on(
            connect(&nodes.trusting(Some(clients.sign("ann"))), at).await.expect("let in"),
            "GET /metrics"
        )
        .await
        .0,
        200
    );
}

/// The idle timeout also applies to TLS handshakes.
#[tokio::test]
async fn stalled_handshake_is_closed() {
    let (nodes, dir) = (Authority::new(), tempfile::tempdir().expect("a directory"));
    let tls = Tls::read(&nodes.node(dir.path(), None)).expect("good files");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let (at, idle_timeout) = (listener.local_addr().expect("bound"), Duration::from_millis(200));
    let bounded = BoundedListener::new(
        listener,
        HttpSecurity { tls: Some(tls), ..HttpSecurity::default() },
        1,
        idle_timeout,
    );
    let server =
        tokio::spawn(axum::serve(bounded, routes(Arc::new(FakeNode::default()))).into_future());
    let begun = std::time::Instant::now();
    let mut idle = TcpStream::connect(at).await.expect("it listens");
    idle.write_all(&[0x16]).await.expect("a byte of a handshake");
    assert_eq!(idle.read(&mut [0; 1]).await.unwrap_or(0), 0);
    assert!(begun.elapsed() >= idle_timeout);
    // On a busy machine, the short timeout can also close a handshake that makes progress.
    while let Err(error) = connect(&nodes.trusting(None), at).await {
        assert!(begun.elapsed() < Duration::from_secs(60), "no later handshake completes: {error}");
    }
    server.abort();
}
