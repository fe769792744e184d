//! TLS and client authentication.

use crate::{
    kafka::{java, kcat::Kcat, python},
    node::Node,
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::{Duration, Instant},
};

/// A node CA and one node certificate.
pub(crate) struct Certificates(tempfile::TempDir);

impl Certificates {
    pub(crate) fn new() -> Self {
        let made = Self(tempfile::tempdir().expect("a directory"));
        for args in [&["authority", "-o"][..], &["node", "127.0.0.1", "--ca"]] {
            let done = Command::new(env!("CARGO_BIN_EXE_millpond"))
                .arg("certificate")
                .args(args)
                .arg(made.0.path())
                .output();
            succeeded(&done.expect("it was built"));
        }
        made
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn authority(&self) -> String {
        self.file("ca.pem").display().to_string()
    }

    /// Returns the TLS arguments of a node.
    pub(crate) fn node_args(&self) -> Vec<String> {
        let [cert, key] = ["127.0.0.1.pem", "127.0.0.1.key.pem"]
            .map(|name| self.file(name).display().to_string());
        ["--tls-cert", &cert, "--tls-key", &key, "--tls-node-ca", &self.authority()]
            .map(String::from)
            .into()
    }

    /// Starts a node with these certificates and extra arguments.
    pub(crate) fn serve(&self, seed: Option<&Node>, more: &[&str]) -> Node {
        let mut node = Node::new(seed.map(Node::address), None);
        node.extra_args = self.node_args();
        node.extra_args.extend(more.iter().map(|arg| (*arg).to_owned()));
        node.serve();
        node
    }

    /// Builds a CLI command that authenticates with the node certificate, as an operator would.
    pub(crate) fn command(&self, node: &Node, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millpond"));
        let identity = format!(
            "{},{}",
            self.file("127.0.0.1.pem").display(),
            self.file("127.0.0.1.key.pem").display()
        );
        command.args(args).args([
            "--server",
            &node.address(),
            "--tls-ca",
            &self.authority(),
            "--tls-identity",
            &identity,
        ]);
        command
    }

    /// Builds a CLI command that logs in with a password.
    fn as_user(&self, node: &Node, user: &str, password: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millpond"));
        command.args(args).args([
            "--server",
            &node.address(),
            "--tls-ca",
            &self.authority(),
            "--username",
            user,
        ]);
        command.arg("--login-password-file").arg(password);
        command
    }

    /// Runs a CLI command with the client certificate `name`, trusting the CA `authority`.
    fn run_with_certificate(&self, name: &str, authority: &str, args: &[&str]) -> Output {
        let [cert, key] = [".pem", ".key.pem"]
            .map(|end| self.file(&format!("{name}{end}")).display().to_string());
        let mut command = Command::new(env!("CARGO_BIN_EXE_millpond"));
        command.args(args).args([
            "--tls-ca",
            authority,
            "--tls-identity",
            &format!("{cert},{key}"),
        ]);
        command.output().expect("it was built")
    }

    /// Returns the TLS arguments for kcat.
    fn for_kcat(&self) -> Vec<String> {
        vec![
            "-X".into(),
            "security.protocol=ssl".into(),
            "-X".into(),
            format!("ssl.ca.location={}", self.authority()),
        ]
    }
}

fn succeeded(done: &Output) -> String {
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stdout).into_owned()
}

fn refused(done: &Output) -> String {
    assert!(!done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
    String::from_utf8_lossy(&done.stderr).into_owned()
}

/// Writes a properties file for Java clients.
fn settings(dir: &Path, lines: &[String]) -> String {
    let path = dir.join("client.properties");
    fs::write(&path, lines.join("\n")).expect("written");
    path.display().to_string()
}

/// Returns the TLS properties of a Java client.
fn java_tls(protocol: &str, certificates: &Certificates) -> Vec<String> {
    vec![
        format!("security.protocol={protocol}"),
        "ssl.truststore.type=PEM".into(),
        format!("ssl.truststore.location={}", certificates.authority()),
    ]
}

/// Runs all clients against three nodes that use mutual TLS. Plaintext connections and certificates
/// of another CA are rejected.
pub(crate) fn all_clients_speak_tls() {
    let ours = Certificates::new();
    let first = ours.serve(None, &[]);
    let _others = [ours.serve(Some(&first), &[]), ours.serve(Some(&first), &[])];
    let dir = tempfile::tempdir().expect("a directory");
    java::CLIENT.run(
        "Secure",
        &[&first.address(), &settings(dir.path(), &java_tls("SSL", &ours)), "by-java"],
    );
    succeeded(
        &ours
            .command(
                &first,
                &["topic", "create", "by-all", "--partitions", "6", "--replication", "3"],
            )
            .output()
            .expect("it was built"),
    );
    python::run("secure.py", &[&first.address(), "by-all", &ours.authority()]);
    let kcat = Kcat::new(&first.address());
    let tls = ours.for_kcat();
    let tls: Vec<&str> = tls.iter().map(String::as_str).collect();
    kcat.produce(&[&tls[..], &["-t", "by-all"]].concat(), "by kcat\n");
    let read = kcat.consume(&[&tls[..], &["-t", "by-all"]].concat());
    assert!(read.lines().count() == 301 && read.lines().any(|line| line == "by kcat"), "{read}");

    let clear = Command::new(env!("CARGO_BIN_EXE_millpond"))
        .args(["topic", "list", "--server", &first.address()])
        .output();
    assert!(refused(&clear.expect("it was built")).contains("does it require TLS?"));
    let theirs = Certificates::new();
    let other_ca = theirs.command(&first, &["topic", "list"]).output().expect("it was built");
    assert!(refused(&other_ca).contains("TLS"));
    let mut untrusted = Node::new(Some(first.address()), None);
    untrusted.extra_args = theirs.node_args();
    let output = untrusted.launch();
    assert_eq!(output.recv().expect("the process exits"), "", "the node must not join the cluster");
    assert!(
        fs::read_to_string(untrusted.log()).expect("its log").contains("cannot join the cluster")
    );
}

/// Returns the SASL properties of a Java client for a user.
fn java_login(certificates: &Certificates, user: &str, password: &str) -> Vec<String> {
    let mut lines = java_tls("SASL_SSL", certificates);
    lines.push("sasl.mechanism=SCRAM-SHA-512".into());
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    lines.push(format!(
        "sasl.jaas.config={module} required username=\"{user}\" password=\"{password}\";"
    ));
    lines
}

/// Three nodes enforce ACLs: a super user may do everything, and a regular user only what is
/// granted.
pub(crate) fn acls_are_enforced() {
    let certificates = Certificates::new();
    let more = ["--authenticate", "--authorize", "--super-user", "root"];
    let first = certificates.serve(None, &more);
    let _others =
        [certificates.serve(Some(&first), &more), certificates.serve(Some(&first), &more)];
    let (dir, hers) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    for (user, dir) in [("root", &dir), ("alice", &hers)] {
        let password = dir.path().join("password");
        fs::write(&password, format!("of {user}\n")).expect("written");
        let create = ["user", "create", user, "--password-file", &password.display().to_string()];
        succeeded(&certificates.command(&first, &create).output().expect("it was built"));
    }
    let [root, alice] = [("root", &dir), ("alice", &hers)].map(|(user, dir)| {
        settings(dir.path(), &java_login(&certificates, user, &format!("of {user}")))
    });
    java::CLIENT.run("Rights", &[&first.address(), &root, &alice]);
    // Native clients log in too. No ACLs remain at this point.
    let topics = |user: &str, dir: &Path| {
        let listed =
            certificates.as_user(&first, user, &dir.join("password"), &["topic", "list"]).output();
        succeeded(&listed.expect("it was built"))
    };
    assert!(topics("root", dir.path()).contains("secret"));
    assert!(!topics("alice", hers.path()).contains("granted"));
    let delete = certificates
        .as_user(
            &first,
            "alice",
            &hers.path().join("password"),
            &["topic", "delete", "granted", "--yes"],
        )
        .output();
    assert!(refused(&delete.expect("it was built")).contains("is not authorized for"));
}

/// Users authenticate with SCRAM, or with PLAIN over TLS. Wrong passwords and unauthenticated
/// requests are rejected.
pub(crate) fn sasl_authentication() {
    let certificates = Certificates::new();
    let node = certificates.serve(None, &["--authenticate"]);
    let dir = tempfile::tempdir().expect("a directory");
    let password = dir.path().join("password");
    fs::write(&password, "s3cret, with a comma\n").expect("written");
    let create = ["user", "create", "alice", "--password-file", &password.display().to_string()];
    succeeded(&certificates.command(&node, &create).output().expect("it was built"));
    succeeded(
        &certificates
            .command(&node, &["topic", "create", "known", "--partitions", "6"])
            .output()
            .expect("it was built"),
    );
    let (address, ca) = (node.address(), certificates.authority());
    let alice = settings(dir.path(), &java_login(&certificates, "alice", "s3cret, with a comma"));
    java::CLIENT.run("Secure", &[&address, &alice, "by-java"]);
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"] {
        let topic = format!("by-{}", mechanism.to_lowercase());
        succeeded(
            &certificates
                .command(&node, &["topic", "create", &topic])
                .output()
                .expect("it was built"),
        );
        python::run(
            "secure.py",
            &[&address, &topic, &ca, mechanism, "alice", "s3cret, with a comma"],
        );
    }
    // librdkafka 2.0.2 prints the server's error message.
    let kcat = |mechanism: &str, user: &str, password: &str| {
        let mut command = Command::new("timeout");
        command.args([
            "30",
            "kcat",
            "-b",
            &address,
            "-L",
            "-m",
            "4",
            "-X",
            "security.protocol=sasl_ssl",
        ]);
        command.args([
            "-X",
            &format!("ssl.ca.location={ca}"),
            "-X",
            &format!("sasl.mechanism={mechanism}"),
        ]);
        command.args([
            "-X",
            &format!("sasl.username={user}"),
            "-X",
            &format!("sasl.password={password}"),
        ]);
        command.output().expect("timeout is there")
    };
    drop(Kcat::new(&address));
    assert!(
        succeeded(&kcat("SCRAM-SHA-256", "alice", "s3cret, with a comma"))
            .contains("topic \"known\"")
    );
    for (mechanism, user, password) in [
        ("SCRAM-SHA-256", "alice", "secret"),
        ("SCRAM-SHA-512", "bob", "s3cret, with a comma"),
        ("PLAIN", "alice", "secret"),
        ("PLAIN", "bob", "secret"),
    ] {
        let output = refused(&kcat(mechanism, user, password));
        assert!(
            output.contains("the name or the password is wrong"),
            "{mechanism} {user}: {output}"
        );
    }
    // Unauthenticated clients are not served, and passwords are never accepted over plaintext.
    let untrusted = Command::new("timeout")
        .args(["30", "kcat", "-b", &address, "-L", "-m", "5", "-X", "security.protocol=ssl"])
        .args(["-X", &format!("ssl.ca.location={ca}")])
        .output();
    refused(&untrusted.expect("timeout is there"));
    let native = Command::new(env!("CARGO_BIN_EXE_millpond"))
        .args(["topic", "list", "--server", &address, "--tls-ca", &ca])
        .output();
    assert!(refused(&native.expect("it was built")).contains("is not authenticated"));
    // Native clients authenticate as the same users, and a failed login is reported immediately.
    let ours = |user: &str, password: &Path, args: &[&str]| {
        certificates.as_user(&node, user, password, args).output().expect("it was built")
    };
    assert!(succeeded(&ours("alice", &password, &["topic", "list"])).contains("known"));
    let wrong = dir.path().join("wrong");
    fs::write(&wrong, "secret").expect("written");
    for (user, password) in [("alice", &wrong), ("bob", &password)] {
        let output = refused(&ours(user, password, &["topic", "list"]));
        assert!(output.contains("the name or the password is wrong"), "{output}");
    }
    let read = succeeded(&ours(
        "alice",
        &password,
        &["consume", "by-plain", "--from-beginning", "-n", "10"],
    ));
    assert_eq!(read.lines().count(), 10, "{read}");
    succeeded(
        &certificates.command(&node, &["user", "delete", "alice"]).output().expect("it was built"),
    );
    assert!(
        refused(&kcat("SCRAM-SHA-256", "alice", "s3cret, with a comma"))
            .contains("the name or the password is wrong"),
        "the user was deleted"
    );
}

/// A client name with characters that must be escaped in a distinguished name.
const NAME: &str = "Mill, \"pond\" #1";

/// Client certificates map to users, with the same principal names as in Java. Clients without a
/// certificate are rejected. A renewed server certificate is used without a restart.
pub(crate) fn certificate_authentication() {
    let certificates = Certificates::new();
    let dir = certificates.0.path().display().to_string();
    let make = |args: &[&str]| {
        let done =
            Command::new(env!("CARGO_BIN_EXE_millpond")).arg("certificate").args(args).output();
        succeeded(&done.expect("it was built"))
    };
    make(&["authority", "--clients", "-o", &dir]);
    make(&["client", "boss", "--ca", &dir]);
    make(&["client", NAME, "--ca", &dir]);
    let clients = certificates.file("clients.pem").display().to_string();
    let node = certificates.serve(
        None,
        &["--authenticate", "--authorize", "--tls-client-ca", &clients, "--super-user", "CN=boss"],
    );
    for end in ["pem", "key.pem"] {
        fs::rename(
            certificates.file(&format!("{NAME}.{end}")),
            certificates.file(&format!("hers.{end}")),
        )
        .expect("made");
    }
    // Java wants the key and the certificate in one file.
    let of_java = |name: &str| {
        let both = [format!("{name}.key.pem"), format!("{name}.pem")]
            .map(|name| fs::read_to_string(certificates.file(&name)).expect("made"));
        let (dir, at) = (
            tempfile::tempdir().expect("a directory"),
            certificates.file(&format!("{name}.both.pem")),
        );
        fs::write(&at, both.concat()).expect("written");
        let mut lines = java_tls("SSL", &certificates);
        lines.extend([
            "ssl.keystore.type=PEM".into(),
            format!("ssl.keystore.location={}", at.display()),
        ]);
        (settings(dir.path(), &lines), dir)
    };
    let (boss, hers) = (of_java("boss"), of_java("hers"));
    java::CLIENT.run(
        "Certified",
        &[&node.address(), &boss.0, &hers.0, &certificates.file("hers.pem").display().to_string()],
    );

    let kcat = |more: &[&str]| {
        let mut command = Command::new("timeout");
        command.args([
            "30",
            "kcat",
            "-b",
            &node.address(),
            "-C",
            "-t",
            "hers",
            "-e",
            "-q",
            "-X",
            "security.protocol=ssl",
        ]);
        command.args(["-X", &format!("ssl.ca.location={}", certificates.authority())]).args(more);
        command.output().expect("timeout is there")
    };
    drop(Kcat::new(&node.address()));
    let [cert, key] =
        ["boss.pem", "boss.key.pem"].map(|name| certificates.file(name).display().to_string());
    let identity = [format!("ssl.certificate.location={cert}"), format!("ssl.key.location={key}")];
    assert_eq!(succeeded(&kcat(&["-X", &identity[0], "-X", &identity[1]])), "certified\n");
    refused(&kcat(&[]));
    // A client certificate does not grant node privileges.
    let as_node = certificates.run_with_certificate(
        "hers",
        &certificates.authority(),
        &["cluster", "status", "--server", &node.address()],
    );
    assert!(refused(&as_node).contains("is not authorized for"));

    renewed_certificates_are_reloaded(&certificates, &node);
}

/// The certificate of a running node is replaced by one of another authority.
fn renewed_certificates_are_reloaded(certificates: &Certificates, node: &Node) {
    let theirs = Certificates::new();
    let list = || {
        certificates.run_with_certificate(
            "boss",
            &theirs.authority(),
            &["topic", "list", "--server", &node.address()],
        )
    };
    assert!(refused(&list()).contains("invalid peer certificate"));
    let renew = |name: &str| {
        fs::copy(theirs.file(name), certificates.file(name)).expect("copied");
        let child = node.child.as_ref().expect("it runs").id().to_string();
        assert!(
            Command::new("kill").args(["-HUP", &child]).status().expect("kill is there").success()
        );
    };
    let wait_for_log = |what: &str| {
        let end = Instant::now() + Duration::from_secs(30);
        while !fs::read_to_string(node.log()).expect("its log").contains(what) {
            assert!(Instant::now() < end, "the log does not contain: {what}");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    // A certificate without its matching key is rejected.
    renew("127.0.0.1.pem");
    wait_for_log("reloading the TLS files failed");
    assert!(refused(&list()).contains("invalid peer certificate"));
    renew("127.0.0.1.key.pem");
    wait_for_log("TLS files reloaded");
    assert!(succeeded(&list()).contains("hers"));
}
