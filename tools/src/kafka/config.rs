//! The properties of the connection, under librdkafka's names.

use super::sasl::{Login, Mechanism};
use crate::error::{Error, Result};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{collections::BTreeMap, fmt::Display, path::Path, sync::Arc};

#[derive(Default)]
pub(super) struct Config {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
}

fn invalid(why: impl Display) -> Error {
    Error::fatal(format!("--config: {why}"), "see `millpond migrate kafka --help`")
}

impl Config {
    pub(super) fn read(file: Option<&Path>) -> Result<Self> {
        let Some(file) = file else { return Ok(Self::default()) };
        Self::parse(
            &std::fs::read_to_string(file)
                .map_err(|why| invalid(format!("{}: {why}", file.display())))?,
        )
    }

    fn parse(text: &str) -> Result<Self> {
        let lines = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
        let pairs =
            lines.map(|line| line.split_once('=').map(|(name, value)| (name.trim(), value.trim())));
        let mut all: BTreeMap<_, _> =
            pairs.collect::<Option<_>>().ok_or_else(|| invalid("a line is not NAME=VALUE"))?;
        all.remove("bootstrap.servers");
        let protocol = all.remove("security.protocol").unwrap_or("PLAINTEXT").to_uppercase();
        let (has_tls, has_login) = match protocol.as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            other => return Err(invalid(format!("unknown security.protocol {other}"))),
        };
        let tls = has_tls.then(|| tls(&mut all)).transpose()?;
        let login = has_login.then(|| login(&mut all)).transpose()?;
        match all.keys().next() {
            Some(name) => Err(invalid(format!("{name} is not supported with {protocol}"))),
            None => Ok(Self { tls, login }),
        }
    }
}

fn login(all: &mut BTreeMap<&str, &str>) -> Result<Login> {
    let name = all.remove("sasl.mechanism").or_else(|| all.remove("sasl.mechanisms"));
    let mechanism = name.and_then(Mechanism::of_name);
    let mechanism = mechanism
        .ok_or_else(|| invalid("sasl.mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512"))?;
    let mut required = |name| {
        all.remove(name).map(str::to_owned).ok_or_else(|| invalid(format!("{name} is missing")))
    };
    Ok(Login { mechanism, user: required("sasl.username")?, password: required("sasl.password")? })
}

fn tls(all: &mut BTreeMap<&str, &str>) -> Result<Arc<ClientConfig>> {
    let certificates = |file: &str| {
        let all =
            CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        all.map_err(|why| invalid(format!("{file}: {why}")))
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match all.remove("ssl.ca.location") {
        Some(file) => certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let builder = ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(invalid)?
        .with_root_certificates(roots);
    let config = match (all.remove("ssl.certificate.location"), all.remove("ssl.key.location")) {
        (None, None) => builder.with_no_client_auth(),
        (Some(chain), Some(file)) => {
            let key = PrivateKeyDer::from_pem_file(file)
                .map_err(|why| invalid(format!("{file}: {why}")))?;
            builder.with_client_auth_cert(certificates(chain)?, key).map_err(invalid)?
        }
        _ => return Err(invalid("ssl.certificate.location and ssl.key.location need each other")),
    };
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn property_without_effect_is_refused() {
        let login = "sasl.mechanism=PLAIN\nsasl.username=a\nsasl.password=b=c";
        let config =
            Config::parse(&format!("# a comment\nsecurity.protocol = sasl_plaintext\n{login}"));
        assert_eq!(
            config.ok().and_then(|it| it.login).map(|it| it.password).as_deref(),
            Some("b=c")
        );
        assert!(Config::parse(login).is_err());
    }
}
