//! TLS and client authentication.

use super::{java::CLIENT, python};
use crate::harness::{
    Certificates, Cluster, Node,
    command::{CommandOutput, run},
    kcat::Kcat,
};
use std::fs;

/// Writes the properties of a Java client to the file `name`, and returns its path.
fn java_settings(certificates: &Certificates, name: &str, protocol: &str, more: &str) -> String {
    let (path, authority) = (certificates.file(name), certificates.authority());
    let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={authority}");
    fs::write(&path, format!("security.protocol={protocol}\n{trust}\n{more}")).expect("written");
    path
}

/// Writes the properties of a Java client that logs in with SCRAM.
fn java_login(certificates: &Certificates, user: &str, password: &str) -> String {
    let login = format!(
        "sasl.mechanism=SCRAM-SHA-512\n\
         sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
         username=\"{user}\" password=\"{password}\";"
    );
    java_settings(certificates, user, "SASL_SSL", &login)
}

/// Returns the arguments of kcat for TLS and further properties.
fn kcat_settings(certificates: &Certificates, protocol: &str, more: &[String]) -> Vec<String> {
    let authority = certificates.authority();
    let tls = [format!("security.protocol={protocol}"), format!("ssl.ca.location={authority}")];
    tls.iter().chain(more).map(|setting| format!("-X{setting}")).collect()
}

fn run_kcat(node: &Node, mode: &str, args: &[&str], settings: &[String]) -> CommandOutput {
    CommandOutput::of(Kcat::new(&node.address()).command(mode, args).args(settings))
}

fn run_as_user(
    certificates: &Certificates,
    node: &Node,
    (user, password): (&str, &str),
    args: &[&str],
) -> CommandOutput {
    let file = certificates.password_file(password);
    certificates.run_as(&["--username", user, "--login-password-file", &file], node, args)
}

/// Runs current and Debian librdkafka, kafka-python, aiokafka and the native client against
/// three nodes that use mutual TLS. Plaintext and certificates of another authority are rejected.
#[test]
fn clients_support_tls() {
    let ours = Certificates::new();
    let cluster = Cluster::start_with(3, |_, node| ours.secure(node, &[]));
    let (first, address) = (&cluster[0], cluster[0].address());
    ours.run(first, &["topic", "create", "by-all", "--partitions", "6", "--replication", "3"]).ok();
    python("secure.py", &[&address, "by-all", &ours.authority()]).run();
    let (kcat, tls) = (Kcat::new(&address), kcat_settings(&ours, "ssl", &[]));
    let args = [&tls[0], &tls[1], "-t", "by-all"];
    kcat.produce(&args, "by kcat\n");
    let read = kcat.consume(&args);
    assert!(read.lines().count() == 301 && read.lines().any(|line| line == "by kcat"), "{read}");

    run(&["topic", "list", "--server", &address]).fails_with("does it require TLS?");
    let theirs = Certificates::new();
    theirs.run(first, &["topic", "list"]).fails_with("TLS");
    let mut untrusted = Node::new();
    untrusted.seed = Some(address);
    theirs.secure(&mut untrusted, &[]);
    assert!(untrusted.fail_to_start().contains("cannot join the cluster"));
}

#[test]
fn java_client_supports_tls_and_sasl() {
    let certificates = Certificates::new();
    let cluster = Cluster::start_with(3, |_, node| certificates.secure(node, &[]));
    let settings = java_settings(&certificates, "java", "SSL", "");
    CLIENT.run("Secure", &[&cluster[0].address(), &settings, "by-java"]);

    let (node, password) =
        (certificates.serve(&["--authenticate", "--authorize=false"]), "s3cret, with a comma");
    certificates.create_user(&node, "alice", password);
    let settings = java_login(&certificates, "alice", password);
    CLIENT.run("Secure", &[&node.address(), &settings, "by-java"]);
}

/// Three nodes enforce ACLs: a super user may do everything, and a regular user only what is
/// granted.
#[test]
fn java_users_are_authorized_by_acls() {
    let certificates = Certificates::new();
    let more = ["--authenticate", "--super-user", "root"];
    let cluster = Cluster::start_with(3, |_, node| certificates.secure(node, &more));
    let users @ [root, alice] = [("root", "of root"), ("alice", "of alice")];
    let settings = users.map(|(user, password)| {
        certificates.create_user(&cluster[0], user, password);
        java_login(&certificates, user, password)
    });
    CLIENT.run("Rights", &[&cluster[0].address(), &settings[0], &settings[1]]);
    // Native clients log in too. No ACLs remain at this point.
    let run = |user, args: &[&str]| run_as_user(&certificates, &cluster[0], user, args);
    assert!(run(root, &["topic", "list"]).ok().out.contains("secret"));
    assert!(!run(alice, &["topic", "list"]).ok().out.contains("granted"));
    run(alice, &["topic", "delete", "granted", "--yes"]).fails_with("is not authorized for");
}

/// Users authenticate with SCRAM, or with PLAIN over TLS. Wrong passwords and unauthenticated
/// requests are rejected.
#[test]
fn clients_authenticate_with_sasl() {
    const PASSWORD: &str = "s3cret, with a comma";
    const WRONG: &str = "the name or the password is wrong";
    let certificates = Certificates::new();
    let node = certificates.serve(&["--authenticate", "--authorize=false"]);
    certificates.create_user(&node, "alice", PASSWORD);
    certificates.run(&node, &["topic", "create", "known", "--partitions", "6"]).ok();
    let (address, authority) = (node.address(), certificates.authority());
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"] {
        let topic = format!("by-{}", mechanism.to_lowercase());
        certificates.run(&node, &["topic", "create", &topic]).ok();
        python("secure.py", &[&address, &topic, &authority, mechanism, "alice", PASSWORD]).run();
    }
    // librdkafka 2.0.2 prints the server's error message.
    let list = |protocol: &str, more: &[String]| {
        run_kcat(&node, "-L", &["-m", "5"], &kcat_settings(&certificates, protocol, more))
    };
    let log_in = |mechanism: &str, user: &str, password: &str| {
        let login = [("mechanism", mechanism), ("username", user), ("password", password)];
        list("sasl_ssl", &login.map(|(name, value)| format!("sasl.{name}={value}")))
    };
    assert!(log_in("SCRAM-SHA-256", "alice", PASSWORD).ok().out.contains("topic \"known\""));
    log_in("SCRAM-SHA-256", "alice", "secret").fails_with(WRONG);
    log_in("SCRAM-SHA-512", "bob", PASSWORD).fails_with(WRONG);
    log_in("PLAIN", "alice", "secret").fails_with(WRONG);
    log_in("PLAIN", "bob", "secret").fails_with(WRONG);
    // Unauthenticated clients are not served.
    list("ssl", &[]).fails_with("Failed to acquire metadata");
    certificates.run_as(&[], &node, &["topic", "list"]).fails_with("is not authenticated");
    // Native clients authenticate as the same users.
    let run = |user, args: &[&str]| run_as_user(&certificates, &node, user, args);
    assert!(run(("alice", PASSWORD), &["topic", "list"]).ok().out.contains("known"));
    run(("alice", "secret"), &["topic", "list"]).fails_with(WRONG);
    run(("bob", PASSWORD), &["topic", "list"]).fails_with(WRONG);
    let read = run(("alice", PASSWORD), &["consume", "by-plain", "--from-beginning", "-n", "10"]);
    assert_eq!(read.ok().out.lines().count(), 10);
    certificates.run(&node, &["user", "delete", "alice"]).ok();
    log_in("SCRAM-SHA-256", "alice", PASSWORD).fails_with(WRONG);
}

/// A client name with characters that must be escaped in a distinguished name.
const NAME: &str = "Mill, \"pond\" #1";

/// Client certificates map to users, with the same principal names as in Java. Clients without a
/// certificate are rejected. A renewed server certificate is used without a restart.
#[test]
fn java_and_kcat_authenticate_with_certificates() {
    let certificates = Certificates::new();
    let (dir, clients) = (certificates.dir(), certificates.file("clients.pem"));
    run(&["certificate", "authority", "--clients", "-o", &dir]).ok();
    for name in ["boss", NAME] {
        run(&["certificate", "client", name, "--ca", &dir]).ok();
    }
    for (from, to) in certificates.identity(NAME).iter().zip(certificates.identity("hers")) {
        fs::rename(from, to).expect("renamed");
    }
    let node = certificates.serve(&[
        "--authenticate",
        "--tls-client-ca",
        &clients,
        "--super-user",
        "CN=boss",
    ]);
    // Java wants the key and the certificate in one file.
    let [boss, hers] = ["boss", "hers"].map(|name| {
        let [cert, key] = certificates.identity(name).map(|path| fs::read(path).expect("made"));
        let both = certificates.file(&format!("{name}.both.pem"));
        fs::write(&both, [key, cert].concat()).expect("written");
        let store = format!("ssl.keystore.type=PEM\nssl.keystore.location={both}");
        java_settings(&certificates, name, "SSL", &store)
    });
    CLIENT.run("Certified", &[&node.address(), &boss, &hers, &certificates.file("hers.pem")]);

    let consume = |more: &[String]| {
        let settings = kcat_settings(&certificates, "ssl", more);
        run_kcat(&node, "-C", &["-t", "hers", "-e", "-q"], &settings)
    };
    let [cert, key] = certificates.identity("boss");
    let identity = [format!("ssl.certificate.location={cert}"), format!("ssl.key.location={key}")];
    assert_eq!(consume(&identity).ok().out, "certified\n");
    assert_ne!(consume(&[]).code, 0);
    // A client certificate does not grant node privileges.
    let login = ["--tls-identity", &certificates.identity("hers").join(",")];
    certificates.run_as(&login, &node, &["cluster", "status"]).fails_with("is not authorized for");

    renewed_certificates_are_reloaded(&certificates, &node);
}

/// The certificate of a running node is replaced by one of another authority.
fn renewed_certificates_are_reloaded(certificates: &Certificates, node: &Node) {
    let theirs = Certificates::new();
    let login = ["--tls-identity", &certificates.identity("boss").join(",")];
    let list = || theirs.run_as(&login, node, &["topic", "list"]);
    list().fails_with("invalid peer certificate");
    let renew = |name: &str| {
        fs::copy(theirs.file(name), certificates.file(name)).expect("copied");
        node.signal("HUP");
    };
    // A certificate without its matching key is rejected.
    renew("127.0.0.1.pem");
    node.wait_for_log("reloading the TLS files failed");
    list().fails_with("invalid peer certificate");
    renew("127.0.0.1.key.pem");
    node.wait_for_log("TLS files reloaded");
    assert!(list().ok().out.contains("hers"));
}
