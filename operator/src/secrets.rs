//! The certificates and the password that the operator generates.
//!
//! | Secret | content |
//! |---|---|
//! | `NAME-authority` | the authority of the nodes; no pod mounts it |
//! | `NAME-tls` | the certificate of all nodes and of the operator, which has all rights |
//! | `NAME-metrics` | a self-signed client certificate without rights, for Prometheus |
//! | `NAME-superuser` | `username` and `password` |
//!
//! A certificate is renewed after two thirds of its life. One that others trust keeps its key and
//! its subject, so the old and the new one are interchangeable. The Secrets outlast the resource,
//! as its volumes do.

use crate::{
    kubernetes::{Kind, annotation, text},
    resource::{Resource, SUPERUSER},
};
use anyhow::{Context, Result, anyhow};
use base64::{Engine, prelude::BASE64_STANDARD};
use k8s_openapi::jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use ring::rand::SystemRandom;
use serde_json::Value;
use std::time::{Duration, SystemTime};

/// Annotation with the time after which a certificate is renewed.
const RENEW_AFTER: &str = "millpond.io/renew-after";
/// Annotation with the host names of a certificate.
const HOSTS: &str = "millpond.io/hosts";
const DAY: Duration = Duration::from_secs(24 * 3_600);
const NODE_DAYS: u32 = 90;
const TRUSTED_DAYS: u32 = 3_650;

/// The Secrets of a cluster with TLS, as they were read.
#[derive(Default)]
pub(crate) struct Secrets {
    pub(crate) authority: Option<Value>,
    pub(crate) tls: Option<Value>,
    pub(crate) metrics: Option<Value>,
    pub(crate) superuser: Option<Value>,
}

impl Secrets {
    /// Returns the first Secret that must be created or renewed, with its new content.
    pub(crate) fn next(&self, resource: &Resource, now: SystemTime) -> Result<Option<Value>> {
        let draft = |suffix, before: &Option<Value>| {
            before
                .clone()
                .unwrap_or_else(|| resource.lasting(Kind::Secret, &resource.named(suffix)))
        };
        if resource.spec.tls.secret_name.is_none() {
            let authority = draft("authority", &self.authority);
            if is_due(&authority, now) {
                return self_signed(authority, authority_params(resource), now).map(Some);
            }
            let (tls, hosts) = (draft("tls", &self.tls), hosts(resource));
            if is_due(&tls, now)
                || tls["data"]["ca.crt"] != authority["data"]["tls.crt"]
                || annotation(&tls, HOSTS) != Some(&hosts.join(","))
            {
                return node_certificate(resource, tls, &authority, now).map(Some);
            }
        }
        let metrics = draft("metrics", &self.metrics);
        if is_due(&metrics, now) {
            let mut params = named("metrics");
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            return self_signed(metrics, params, now).map(Some);
        }
        if self.superuser.is_some() {
            return Ok(None);
        }
        let mut superuser = draft("superuser", &None);
        set(&mut superuser, "username", SUPERUSER);
        set(&mut superuser, "password", &hex(&random()?));
        Ok(Some(superuser))
    }
}

/// Returns an entry of a Secret.
pub(crate) fn entry(secret: &Value, key: &str) -> Result<String> {
    let missing = || format!("the Secret {} has no {key}", secret["metadata"]["name"]);
    let bytes = BASE64_STANDARD.decode(secret["data"][key].as_str().with_context(missing)?)?;
    Ok(String::from_utf8(bytes)?)
}

pub(crate) fn random() -> Result<[u8; 24]> {
    let bytes = ring::rand::generate(&SystemRandom::new());
    Ok(bytes.map_err(|_| anyhow!("the system has no random numbers"))?.expose())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn set(secret: &mut Value, key: &str, value: &str) {
    secret["data"][key] = BASE64_STANDARD.encode(value).into();
}

fn is_due(secret: &Value, now: SystemTime) -> bool {
    let after = text(&secret["metadata"]["annotations"][RENEW_AFTER]).parse::<Timestamp>();
    after.ok().is_none_or(|after| SystemTime::from(after) <= now)
}

/// Returns the names by which clients reach the nodes.
fn hosts(resource: &Resource) -> Vec<String> {
    let (name, pods) = (&resource.name, resource.pods_domain());
    let service = format!("{name}.{}", resource.namespace);
    let mut all = vec![name.clone(), format!("{service}.svc"), format!("*.{pods}")];
    all.extend([format!("{service}.svc.cluster.local"), service, pods]);
    all.extend(resource.spec.external.iter().map(|it| format!("*.{}", it.domain)));
    all
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params
}

fn authority_params(resource: &Resource) -> CertificateParams {
    let mut params = named(&format!("Millpond authority of {}", resource.name));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn self_signed(mut secret: Value, mut params: CertificateParams, now: SystemTime) -> Result<Value> {
    let key = match entry(&secret, "tls.key") {
        Ok(pem) => KeyPair::from_pem(&pem)?,
        Err(_) => KeyPair::generate()?,
    };
    begin_life(&mut secret, &mut params, now, TRUSTED_DAYS)?;
    set(&mut secret, "tls.crt", &params.self_signed(&key)?.pem());
    set(&mut secret, "tls.key", &key.serialize_pem());
    Ok(secret)
}

fn node_certificate(
    resource: &Resource,
    mut secret: Value,
    authority: &Value,
    now: SystemTime,
) -> Result<Value> {
    let mut params = named(&resource.name);
    params.subject_alt_names = CertificateParams::new(hosts(resource))?.subject_alt_names;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    begin_life(&mut secret, &mut params, now, NODE_DAYS)?;
    let signer = KeyPair::from_pem(&entry(authority, "tls.key")?)?;
    let (issuer, key) = (Issuer::new(authority_params(resource), signer), KeyPair::generate()?);
    set(&mut secret, "tls.crt", &params.signed_by(&key, &issuer)?.pem());
    set(&mut secret, "tls.key", &key.serialize_pem());
    set(&mut secret, "ca.crt", &entry(authority, "tls.crt")?);
    secret["metadata"]["annotations"][HOSTS] = hosts(resource).join(",").into();
    Ok(secret)
}

/// Sets the serial number, the validity and the time of renewal. The validity begins a day ago, for
/// clocks that are behind.
fn begin_life(
    secret: &mut Value,
    params: &mut CertificateParams,
    now: SystemTime,
    days: u32,
) -> Result<()> {
    params.serial_number = Some(random()?[..16].to_vec().into());
    (params.not_before, params.not_after) = ((now - DAY).into(), (now + DAY * days).into());
    let renewal = Timestamp::try_from(now + DAY * days * 2 / 3)?;
    secret["metadata"]["annotations"][RENEW_AFTER] = format!("{renewal:.0}").into();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::name_of;
    use serde_json::json;

    /// Stores each Secret that is due, and returns their names.
    fn settle(secrets: &mut Secrets, now: SystemTime) -> Vec<String> {
        let spec = json!({
            "image": "millpond", "nodes": 3, "cores": 2, "memory": "4Gi",
            "storage": {"size": "100Gi"}, "tls": {"enabled": true},
        });
        let object = json!({ "metadata": { "name": "db", "namespace": "shop" }, "spec": spec });
        let (resource, mut written) = (Resource::parse(&object).expect("valid"), Vec::new());
        while let Some(secret) = secrets.next(&resource, now).expect("issued") {
            written.push(name_of(&secret).to_owned());
            assert!(written.len() <= 4, "{written:?}");
            let place = match name_of(&secret) {
                "db-authority" => &mut secrets.authority,
                "db-tls" => &mut secrets.tls,
                "db-metrics" => &mut secrets.metrics,
                _ => &mut secrets.superuser,
            };
            *place = Some(secret);
        }
        written
    }

    #[test]
    fn certificates_are_renewed_before_they_end_and_the_authority_keeps_its_key() {
        let (mut secrets, start) = (Secrets::default(), SystemTime::UNIX_EPOCH + DAY * 20_000);
        let key = |it: &Secrets| entry(it.authority.as_ref().expect("issued"), "tls.key").ok();
        let all = ["db-authority", "db-tls", "db-metrics", "db-superuser"];
        assert_eq!(settle(&mut secrets, start), all);
        let first_key = key(&secrets);
        assert!(settle(&mut secrets, start + DAY * 59).is_empty());
        assert_eq!(settle(&mut secrets, start + DAY * 60), ["db-tls"]);
        assert_eq!(settle(&mut secrets, start + DAY * 2_500), all[..3]);
        assert_eq!(key(&secrets), first_key);
    }
}
