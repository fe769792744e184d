//! `millpond certificate`: creates the node and client certificate authorities (CAs), and
//! certificates signed by them.
//!
//! The node CA signs only node certificates: any peer that presents one is trusted as a node
//! (`millpond serve --tls-node-ca`). Clients use the same CA to verify servers. The client CA
//! (`--tls-client-ca`) uses different file names, so that a client is not given a node certificate
//! by mistake.

use crate::{
    fail::{Fail, Result},
    out::Out,
};
use clap::{Args, Subcommand};
use jiff::{ToSpan, Zoned};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use serde_json::json;
use std::{
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// The common name and file name of a CA. CAs with the same name are distinguished by their keys.
struct CaKind {
    name: &'static str,
    file: &'static str,
    /// The command that creates this CA.
    command: &'static str,
}

const NODES: CaKind = CaKind {
    name: "Millpond cluster authority",
    file: "ca",
    command: "millpond certificate authority",
};
const CLIENTS: CaKind = CaKind {
    name: "Millpond client authority",
    file: "clients",
    command: "millpond certificate authority --clients",
};

/// Create certificates for TLS: authorities, nodes and clients
#[derive(Subcommand)]
pub(crate) enum Certificate {
    Authority(Authority),
    Node(Node),
    Client(Client),
}

/// Create a certificate authority
#[derive(Args)]
#[command(after_help = "\
Writes ca.pem, which servers and clients need, and ca.key.pem, which signs: keep
it secret, and away from the servers. With --clients the files are clients.pem,
for `millpond serve --tls-client-ca`, and clients.key.pem.")]
pub(crate) struct Authority {
    /// Create the authority of client certificates instead of that of nodes
    #[arg(long)]
    clients: bool,
    /// Directory for the files
    #[arg(long, short = 'o', value_name = "DIR", default_value = "certificates")]
    out: PathBuf,
    /// Validity in days
    #[arg(
        long,
        value_name = "DAYS",
        default_value_t = 3650,
        value_parser = clap::value_parser!(i64).range(1..=36_500)
    )]
    days: i64,
}

/// Create the certificate of a node
#[derive(Args)]
#[command(after_help = "\
Writes HOST.pem, for `millpond serve --tls-cert`, and HOST.key.pem, for
--tls-key.")]
pub(crate) struct Node {
    /// Host names and addresses of the node; the first one names the files
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    /// Directory with the files of the authority
    #[arg(long, value_name = "DIR", default_value = "certificates")]
    ca: PathBuf,
    /// Directory for the files [default: that of --ca]
    #[arg(long, short = 'o', value_name = "DIR")]
    out: Option<PathBuf>,
    /// Validity in days
    #[arg(
        long,
        value_name = "DAYS",
        default_value_t = 825,
        value_parser = clap::value_parser!(i64).range(1..=36_500)
    )]
    days: i64,
}

/// Create the certificate of a client
#[derive(Args)]
#[command(after_help = "\
Writes NAME.pem and NAME.key.pem. The client is the user `CN=NAME`, unless
`millpond serve --tls-principal` maps it to another one.")]
pub(crate) struct Client {
    /// Name of the user
    #[arg(value_name = "NAME")]
    name: String,
    /// Directory with the files of the client authority
    #[arg(long, value_name = "DIR", default_value = "certificates")]
    ca: PathBuf,
    /// Directory for the files [default: that of --ca]
    #[arg(long, short = 'o', value_name = "DIR")]
    out: Option<PathBuf>,
    /// Validity in days
    #[arg(
        long,
        value_name = "DAYS",
        default_value_t = 365,
        value_parser = clap::value_parser!(i64).range(1..=36_500)
    )]
    days: i64,
}

impl Certificate {
    pub(crate) fn run(self, out: &mut Out) -> Result {
        match self {
            Self::Authority(args) => args.run(out),
            Self::Node(args) => args.run(out),
            Self::Client(args) => args.run(out),
        }
    }
}

impl Authority {
    fn run(self, out: &mut Out) -> Result {
        let key = new_key()?;
        let kind = if self.clients { CLIENTS } else { NODES };
        let mut params = kind.params();
        valid_for(&mut params, self.days)?;
        let cert = params.self_signed(&key).map_err(|e| failed("sign the authority", &e))?;
        let (cert_at, key_at) = write_pair(&self.out, kind.file, &cert.pem(), &key)?;
        let text = format!(
            "wrote CA certificate {} and its private key {}: keep the key secret",
            cert_at.display(),
            key_at.display()
        );
        out.either(&json!({ "certificate": cert_at, "key": key_at }), text)
    }
}

impl Node {
    fn run(self, out: &mut Out) -> Result {
        let mut params = CertificateParams::new(self.hosts.clone()).map_err(|e| {
            Fail::usage(
                format!("`{}`: {e}", self.hosts.join(" ")),
                "give host names and IP addresses",
            )
        })?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let (cert_at, key_at, ca) =
            NODES.sign(params, &self.hosts[0], (&self.ca, self.out.as_deref()), self.days)?;
        let text = format!(
            "millpond serve --tls-cert {} --tls-key {} --tls-node-ca {}",
            cert_at.display(),
            key_at.display(),
            ca.display()
        );
        out.either(&json!({ "certificate": cert_at, "key": key_at, "authority": ca }), text)
    }
}

impl Client {
    fn run(self, out: &mut Out) -> Result {
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let (cert_at, key_at, ca) =
            CLIENTS.sign(params, &self.name, (&self.ca, self.out.as_deref()), self.days)?;
        let text = format!(
            "wrote {} and {} for user CN={}; start the nodes with --tls-client-ca {}",
            cert_at.display(),
            key_at.display(),
            self.name,
            ca.display()
        );
        out.either(&json!({ "certificate": cert_at, "key": key_at, "authority": ca }), text)
    }
}

impl CaKind {
    /// Returns the CA's certificate parameters, which also identify it as an issuer.
    fn params(&self) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, self.name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }

    /// Issues a certificate for `name`. Returns the paths of the certificate, its key and the CA
    /// certificate.
    fn sign(
        &self,
        mut params: CertificateParams,
        name: &str,
        (ca, out): (&Path, Option<&Path>),
        days: i64,
    ) -> Result<(PathBuf, PathBuf, PathBuf)> {
        let at = ca.join(format!("{}.key.pem", self.file));
        let text = fs::read_to_string(&at).map_err(|e| {
            Fail::new(
                format!("read {}: {e}", at.display()),
                format!("create a CA with `{}`, or give its directory with --ca DIR", self.command),
            )
        })?;
        let signer =
            KeyPair::from_pem(&text).map_err(|e| failed(&format!("read {}", at.display()), &e))?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        valid_for(&mut params, days)?;
        let key = new_key()?;
        let cert = params
            .signed_by(&key, &Issuer::new(self.params(), signer))
            .map_err(|e| failed("sign the certificate", &e))?;
        let (cert_at, key_at) = write_pair(out.unwrap_or(ca), name, &cert.pem(), &key)?;
        Ok((cert_at, key_at, ca.join(format!("{}.pem", self.file))))
    }
}

fn new_key() -> Result<KeyPair> {
    KeyPair::generate().map_err(|e| failed("generate a key", &e))
}

fn failed(doing: &str, error: &rcgen::Error) -> Fail {
    Fail::new(format!("cannot {doing}: {error}"), "")
}

/// Sets the validity period. It starts yesterday to tolerate clock skew.
fn valid_for(params: &mut CertificateParams, days: i64) -> Result {
    let today = Zoned::now();
    let day = |days: i64| -> Result<_> {
        let day = today
            .checked_add(days.days())
            .map_err(|e| Fail::usage(format!("{days} days: {e}"), "give fewer days"))?;
        let part = |n: i8| u8::try_from(n).unwrap_or(1);
        Ok(date_time_ymd(i32::from(day.year()), part(day.month()), part(day.day())))
    };
    (params.not_before, params.not_after) = (day(-1)?, day(days)?);
    Ok(())
}

/// Writes a certificate and its key, which only the owner can read. Never overwrites a file.
fn write_pair(dir: &Path, name: &str, cert: &str, key: &KeyPair) -> Result<(PathBuf, PathBuf)> {
    fs::create_dir_all(dir).map_err(|e| Fail::io(format_args!("create {}", dir.display()), &e))?;
    // Replace characters that are unsafe in file names.
    let name = name.replace(['/', ':', '*'], "_");
    let (cert_at, key_at) = (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key.pem")));
    for (at, text, mode) in
        [(&key_at, key.serialize_pem(), 0o600), (&cert_at, cert.to_owned(), 0o644)]
    {
        let written = fs::File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(at)
            .and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|e| {
            Fail::new(
                format!("write {}: {e}", at.display()),
                "remove the existing file if it is no longer needed, or choose another --out",
            )
        })?;
    }
    Ok((cert_at, key_at))
}
