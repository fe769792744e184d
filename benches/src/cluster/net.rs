//! A virtual network on one machine: one namespace per node, bridged to the host.
//!
//! ```text
//!   us ── mpXXXXb (bridge, 198.18.N.1) ─┬─ mpXXXXv0 ── eth0 (198.18.N.10) in namespace mpXXXXn0
//!                                       ├─ mpXXXXv1 ── eth0 (198.18.N.11) in namespace mpXXXXn1
//! ```
//!
//! `XXXX` is the harness's pid in hexadecimal, so concurrent runs do not collide. Neighbour entries
//! are static, which allows one direction of a route to be blocked without a packet filter: the
//! sender's entry is pointed at an unused MAC address. Setup uses `ip` and `tc` and requires root.
//! Dropping [`Net`] removes everything.

use anyhow::{Context, Result, bail};
use std::{net::Ipv4Addr, process::Command};

/// Candidate subnets `198.18.N.0/24`, from the range reserved for benchmarks (RFC 2544).
const SUBNETS: std::ops::Range<u8> = 0..64;
/// A MAC address that no interface has.
const BLACKHOLE_MAC: &str = "02:4d:50:ff:ff:ff";
/// `tc` parameters of a throttled link: 4 Mbit/s, with up to 300 ms of queueing.
const SLOW: &str = "root tbf rate 4mbit burst 16kb latency 300ms";

/// The network namespaces of a cluster and the bridge that connects them.
#[derive(Debug)]
pub(crate) struct Net {
    /// Prefix of all interface and namespace names.
    tag: String,
    subnet: u8,
    nodes: usize,
    /// Whether the kernel supports throttling links.
    can_throttle: bool,
}

impl Net {
    /// Creates a network for `nodes` nodes.
    pub(crate) fn new(nodes: usize) -> Result<Self> {
        let taken = ip("-o -4 addr")
            .context("listing network addresses; is `ip` from iproute2 installed?")?;
        let free = |subnet: &u8| !taken.contains(&format!(" 198.18.{subnet}."));
        let subnet = SUBNETS.into_iter().find(free).context("no free subnet")?;
        let mut net =
            Self { tag: format!("mp{:x}", std::process::id()), subnet, nodes, can_throttle: false };
        // After a partial failure, `Drop` removes what was created.
        net.make().context("creating network namespaces; run as root or pass --no-netns")?;
        net.can_throttle = net.throttle(0).is_ok();
        if net.can_throttle {
            net.unthrottle(0)?;
        }
        Ok(net)
    }

    fn make(&self) -> Result<()> {
        let bridge = self.bridge();
        ip(&format!("link add {bridge} address {} type bridge", mac(None)))?;
        ip(&format!("addr add {}/24 dev {bridge}", self.gateway()))?;
        ip(&format!("link set {bridge} up"))?;
        for node in 0..self.nodes {
            let (space, link) = (self.namespace(node), self.link(node));
            ip(&format!("netns add {space}"))?;
            ip(&format!(
                "link add {link} type veth peer name eth0 netns {space} address {}",
                mac(Some(node))
            ))?;
            ip(&format!("link set {link} master {bridge} up"))?;
            ip(&format!("-n {space} addr add {}/24 dev eth0", self.address(node)))?;
            ip(&format!("-n {space} link set lo up"))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!(
                "neigh replace {} lladdr {} dev {bridge} nud permanent",
                self.address(node),
                mac(Some(node))
            ))?;
            self.unblock(node, None)?;
            (0..self.nodes)
                .filter(|to| *to != node)
                .try_for_each(|to| self.unblock(node, Some(to)))?;
        }
        Ok(())
    }

    fn bridge(&self) -> String {
        format!("{}b", self.tag)
    }

    fn link(&self, node: usize) -> String {
        format!("{}v{node}", self.tag)
    }

    fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, 1)
    }

    /// The name of a node's namespace.
    pub(crate) fn namespace(&self, node: usize) -> String {
        format!("{}n{node}", self.tag)
    }

    /// The address of a node.
    pub(crate) fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, 10 + node as u8)
    }

    /// Returns whether the kernel supports throttling links.
    pub(crate) fn can_throttle(&self) -> bool {
        self.can_throttle
    }

    /// Silently drops all traffic to and from a node.
    pub(crate) fn isolate(&self, node: usize) -> Result<()> {
        ip(&format!("link set {} down", self.link(node))).map(drop)
    }

    /// Reconnects an isolated node.
    pub(crate) fn heal(&self, node: usize) -> Result<()> {
        ip(&format!("link set {} up", self.link(node))).map(drop)
    }

    /// Drops packets from node `from` to node `to`, or to the clients if `to` is `None`.
    pub(crate) fn block(&self, from: usize, to: Option<usize>) -> Result<()> {
        self.neighbour(from, to, BLACKHOLE_MAC)
    }

    /// Restores a blocked route.
    pub(crate) fn unblock(&self, from: usize, to: Option<usize>) -> Result<()> {
        self.neighbour(from, to, &mac(to))
    }

    fn neighbour(&self, from: usize, to: Option<usize>, mac: &str) -> Result<()> {
        let address = to.map_or_else(|| self.gateway(), |to| self.address(to));
        ip(&format!(
            "-n {} neigh replace {address} lladdr {mac} dev eth0 nud permanent",
            self.namespace(from)
        ))
        .map(drop)
    }

    /// Throttles a node's link in both directions.
    pub(crate) fn throttle(&self, node: usize) -> Result<()> {
        run("tc", &format!("qdisc replace dev {} {SLOW}", self.link(node)))?;
        run("tc", &format!("-n {} qdisc replace dev eth0 {SLOW}", self.namespace(node))).map(drop)
    }

    /// Removes the throttle from a node's link.
    pub(crate) fn unthrottle(&self, node: usize) -> Result<()> {
        run("tc", &format!("qdisc del dev {} root", self.link(node)))?;
        run("tc", &format!("-n {} qdisc del dev eth0 root", self.namespace(node))).map(drop)
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for node in 0..self.nodes {
            // Errors are ignored: a link disappears with its peer's namespace, and either may never
            // have been created.
            let _ = ip(&format!("link del {}", self.link(node)));
            let _ = ip(&format!("netns del {}", self.namespace(node)));
        }
        if let Err(error) = ip(&format!("link del {}", self.bridge())) {
            tracing::warn!(%error, "failed to remove the network bridge");
        }
    }
}

/// The hardware address of a node, or of the bridge.
fn mac(node: Option<usize>) -> String {
    format!("02:4d:50:00:00:{:02x}", node.map_or(1, |node| 0x10 + node))
}

fn ip(words: &str) -> Result<String> {
    run("ip", words)
}

fn run(program: &str, words: &str) -> Result<String> {
    let out = Command::new(program)
        .args(words.split(' '))
        .output()
        .with_context(|| format!("running `{program} {words}`"))?;
    if !out.status.success() {
        bail!("`{program} {words}`: {}", String::from_utf8_lossy(&out.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}
