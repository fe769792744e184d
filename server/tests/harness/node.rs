//! A `millpond serve` process.

use super::{
    command::{MILLPOND, isolated},
    server::{Server, ports},
    wait::until,
};
use millpond_client::{Client, ClientBuilder, Tls};
use std::{
    ops::{Deref, DerefMut},
    path::PathBuf,
    process::Command,
    time::Duration,
};

/// Cores of each node.
pub(crate) const CORES: u16 = 2;
/// Part of the line that `serve --json` prints when it is ready.
const READY: &str = r#""listen":"#;

/// A node. Its settings take effect at its next start.
pub(crate) struct Node {
    server: Server,
    port: u16,
    /// Length of the log before the latest start, in bytes.
    log_start: usize,
    /// Listen address.
    pub(crate) ip: &'static str,
    /// The value of `--join`.
    pub(crate) seed: Option<String>,
    /// The value of `--memory`.
    pub(crate) memory: String,
    /// The value of `--http`.
    pub(crate) http: String,
    /// Further arguments of `serve`.
    pub(crate) args: Vec<String>,
    /// What [`Node::client`] presents to a node that requires TLS.
    pub(crate) tls: Option<Tls>,
    /// Soft and hard limit of open files; inherited if `None`.
    pub(crate) open_files_max: Option<usize>,
}

impl Node {
    /// Creates a node without starting it.
    pub(crate) fn new() -> Self {
        Self {
            server: Server::new(),
            port: ports(CORES + 1),
            log_start: 0,
            ip: "127.0.0.1",
            seed: None,
            memory: "256MiB".into(),
            http: "off".into(),
            args: Vec::new(),
            tls: None,
            open_files_max: None,
        }
    }

    /// Starts a single node, and waits until it serves.
    pub(crate) fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// The same as [`Node::start`], after `configure` has changed the settings.
    pub(crate) fn start_with(configure: impl FnOnce(&mut Self)) -> Self {
        let mut node = Self::new();
        configure(&mut node);
        node.serve();
        node
    }

    /// Starts a node, and waits until it has joined the cluster of `seed`.
    pub(crate) fn join(seed: &Self) -> Self {
        Self::start_with(|node| node.seed = Some(seed.address()))
    }

    /// Replaces [`Node::args`].
    pub(crate) fn set_args(&mut self, args: &[&str]) {
        self.args = args.iter().map(|&arg| arg.to_owned()).collect();
    }

    /// Returns the address that all cores share.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.ip, self.port)
    }

    /// Returns the address of one core.
    pub(crate) fn core_address(&self, core: u16) -> String {
        format!("{}:{}", self.ip, self.port + 1 + core)
    }

    /// Returns the data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// Starts the process with the same data directory and ports, and waits until it serves.
    pub(crate) fn serve(&mut self) {
        self.launch();
        self.wait_until_ready();
    }

    /// Starts the process without waiting.
    pub(crate) fn launch(&mut self) {
        self.log_start = self.log().len();
        let mut command = self.program();
        command
            .args(["serve", "--json", "--no-pin", "--http", &self.http, "--memory", &self.memory])
            .args(["--cores", &CORES.to_string(), "--listen", &self.address()])
            .arg("--data")
            .arg(self.data())
            .args(self.seed.iter().flat_map(|seed| ["--join", seed]))
            .args(&self.args);
        self.server.spawn(&mut command);
    }

    fn program(&self) -> Command {
        let Some(max) = self.open_files_max else { return isolated(MILLPOND, &[]) };
        isolated("sh", &["-c", &format!(r#"ulimit -n {max} && exec "$0" "$@""#), MILLPOND])
    }

    /// Returns the output of the latest start.
    pub(crate) fn latest_log(&self) -> String {
        self.log().split_off(self.log_start)
    }

    /// Waits until a launched node serves.
    pub(crate) fn wait_until_ready(&mut self) {
        until("the node serves", || {
            if self.latest_log().contains(READY) {
                return Ok(());
            }
            assert_eq!(self.try_wait(), None, "the node exited while it started");
            Err(self.address())
        });
    }

    /// Starts a node that must exit with 1 without serving, and returns its output.
    pub(crate) fn fail_to_start(&mut self) -> String {
        self.launch();
        assert_eq!(self.wait_for_exit().code(), Some(1));
        let output = self.latest_log();
        assert!(!output.contains(READY), "the node served before it exited");
        output
    }

    /// Connects a client that knows only this node at first.
    pub(crate) async fn client(&self) -> Client {
        self.client_builder().bootstrap(&self.address()).connect().await.expect("the node serves")
    }

    /// Returns the settings of a client, without an address.
    pub(super) fn client_builder(&self) -> ClientBuilder {
        // A request to a node that was killed is repeated well before the test times out.
        let builder = Client::builder().client_id("tests").request_timeout(Duration::from_secs(10));
        self.tls.iter().cloned().fold(builder, ClientBuilder::tls)
    }
}

impl Deref for Node {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Server {
        &mut self.server
    }
}
