//! TLS for nodes and commands.

use super::{
    Node,
    command::{CommandOutput, run},
};
use millpond_client::Tls;

/// An authority, and a node certificate for 127.0.0.1.
pub(crate) struct Certificates(tempfile::TempDir);

impl Certificates {
    pub(crate) fn new() -> Self {
        let made = Self(tempfile::tempdir().expect("a directory"));
        run(&["certificate", "authority", "-o", &made.dir()]).ok();
        run(&["certificate", "node", "127.0.0.1", "--ca", &made.dir()]).ok();
        made
    }

    /// Returns the directory of all files.
    pub(crate) fn dir(&self) -> String {
        self.0.path().display().to_string()
    }

    /// Returns the path of a file in that directory.
    pub(crate) fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.dir())
    }

    pub(crate) fn authority(&self) -> String {
        self.file("ca.pem")
    }

    /// Returns the paths of the certificate `name` and of its key.
    pub(crate) fn identity(&self, name: &str) -> [String; 2] {
        ["pem", "key.pem"].map(|end| self.file(&format!("{name}.{end}")))
    }

    /// Gives a node these certificates and further arguments.
    pub(crate) fn secure(&self, node: &mut Node, more: &[&str]) {
        let ([cert, key], authority) = (self.identity("127.0.0.1"), self.authority());
        let args = ["--tls-cert", &cert, "--tls-key", &key, "--tls-node-ca", &authority];
        node.set_args(&[&args, more].concat());
        node.tls = Some(Tls::as_node(&authority, &cert, &key).expect("valid files"));
    }

    /// Starts a single node with these certificates and further arguments.
    pub(crate) fn serve(&self, more: &[&str]) -> Node {
        Node::start_with(|node| self.secure(node, more))
    }

    /// Runs a command that trusts the authority, with `login` as further arguments.
    pub(crate) fn run_as(&self, login: &[&str], node: &Node, args: &[&str]) -> CommandOutput {
        run(&[args, &["--server", &node.address(), "--tls-ca", &self.authority()], login].concat())
    }

    /// Runs a command that authenticates with the node certificate, as an operator would.
    pub(crate) fn run(&self, node: &Node, args: &[&str]) -> CommandOutput {
        self.run_as(&["--tls-identity", &self.identity("127.0.0.1").join(",")], node, args)
    }

    /// Writes a password to a file, and returns the file's path.
    pub(crate) fn password_file(&self, password: &str) -> String {
        let path = self.file("password");
        std::fs::write(&path, format!("{password}\n")).expect("a writable directory");
        path
    }

    pub(crate) fn create_user(&self, node: &Node, user: &str, password: &str) {
        self.run(node, &["user", "create", user, "--password-file", &self.password_file(password)])
            .ok();
    }
}
