//! TLS (RFC 8446, RFC 5246) for client and inter-node connections, using the sans-I/O `rustls`.
//!
//! A node presents the same certificate on accepted and outgoing connections. Any peer with a
//! certificate signed by the node CA is a cluster node ([`TransportSecurity::Node`]). That CA signs
//! nothing else, so names in node certificates are not checked; a node identifies itself in the
//! peer handshake. Clients can have a separate CA and are then identified by their certificate's
//! subject.
//!
//! In reading order:
//! - [`Tls`]: a node's configuration
//! - [`name`]: certificate subject names
//! - [`stream`]: encrypted connections

#![expect(clippy::disallowed_methods, reason = "the files are read by the control thread")]

mod name;
mod stream;
#[cfg(test)]
mod tests;

pub use stream::{Stream, StreamRead, StreamWrite};

use crate::TransportSecurity;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
};

/// Additional memory of a TLS connection, in bytes: the session, keys for both directions and a
/// partial record.
pub const SESSION_BYTES: usize = 24 * 1024;

/// The files of a node, all PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate and any intermediates.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// CAs that sign node certificates. Without them, no peer is authenticated as a node.
    pub node_ca: Option<PathBuf>,
    /// CAs that sign client certificates. Must not include a node CA.
    pub client_ca: Option<PathBuf>,
    /// Whether plaintext connections are also accepted.
    pub optional: bool,
}

/// Error loading the TLS configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read, or is not PEM of the right sort.
    #[error("{}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
    /// rustls rejected the configuration, e.g. because certificate and key do not match.
    #[error(transparent)]
    Setup(#[from] Error),
}

/// A node's reloadable TLS configuration. Cheap to clone; a reload affects all clones.
#[derive(Clone)]
pub struct Tls {
    files: Arc<TlsFiles>,
    current: Arc<RwLock<Arc<Configs>>>,
}

/// The rustls configurations built from the files.
struct Configs {
    /// Configuration for accepted connections.
    server: Arc<ServerConfig>,
    /// Configuration for outgoing connections to other nodes.
    client: Option<Arc<ClientConfig>>,
    /// Verifiers that determine which CA signed a certificate.
    nodes: Option<Arc<dyn ClientCertVerifier>>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    /// File contents, for detecting changes.
    texts: Vec<PemFile>,
}

/// A file that was read.
#[derive(PartialEq)]
struct PemFile {
    path: PathBuf,
    pem: Vec<u8>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print keys.
        f.debug_tuple("Tls").field(&self.files).finish()
    }
}

impl Tls {
    /// Reads a node's files.
    pub fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let configs = Configs::of(files, PemFile::all(files)?)?;
        Ok(Self {
            files: Arc::new(files.clone()),
            current: Arc::new(RwLock::new(Arc::new(configs))),
        })
    }

    /// Reloads the files for new connections and returns whether they changed. On error the
    /// previous configuration stays in effect.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let texts = PemFile::all(&self.files)?;
        if texts == self.configs().texts {
            return Ok(false);
        }
        let configs = Configs::of(&self.files, texts)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(configs);
        Ok(true)
    }

    fn configs(&self) -> Arc<Configs> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the server configuration, for listeners that do not use this runtime.
    #[must_use]
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.configs().server)
    }

    /// Whether plaintext connections are also accepted.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.files.optional
    }

    /// Classifies a peer by its certificate chain. For a client, also returns its distinguished
    /// name (RFC 2253).
    #[must_use]
    pub fn identify_peer(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> (TransportSecurity, Option<String>) {
        let Some((cert, intermediates)) = chain.and_then(<[_]>::split_first) else {
            return (TransportSecurity::Encrypted, None);
        };
        let configs = self.configs();
        let has_signed = |authority: &Option<Arc<dyn ClientCertVerifier>>| {
            authority.as_ref().is_some_and(|authority| {
                authority.verify_client_cert(cert, intermediates, UnixTime::now()).is_ok()
            })
        };
        if has_signed(&configs.nodes) {
            (TransportSecurity::Node, None)
        } else if has_signed(&configs.clients) {
            (TransportSecurity::Encrypted, name::of(cert))
        } else {
            // The certificate was valid during the handshake but no longer is.
            (TransportSecurity::Encrypted, None)
        }
    }
}

impl Configs {
    fn of(files: &TlsFiles, texts: Vec<PemFile>) -> Result<Self, TlsError> {
        let text =
            |path: &Path| texts.iter().find(|text| text.path == path).expect("all files were read");
        let provider = Arc::new(ring::default_provider());
        let (chain, key) = (text(&files.cert).certificates()?, text(&files.key));
        let key = PrivateKeyDer::from_pem_slice(&key.pem).map_err(|e| key.unreadable(e))?;
        let roots =
            |path: &Option<PathBuf>| path.as_deref().map(|path| text(path).roots()).transpose();
        let (node_roots, client_roots) = (roots(&files.node_ca)?, roots(&files.client_ca)?);
        let verifier = |roots: RootCertStore, path: &Option<PathBuf>| {
            let made =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
                    .allow_unauthenticated()
                    .build();
            made.map_err(|e| TlsError::File {
                path: path.clone().unwrap_or_default(),
                why: e.to_string(),
            })
        };
        let mut all = RootCertStore::empty();
        for roots in [&node_roots, &client_roots].into_iter().flatten() {
            all.extend(roots.roots.iter().cloned());
        }
        if let (Some(nodes), Some(clients), Some(path)) =
            (&node_roots, &client_roots, &files.client_ca)
            && clients.roots.iter().any(|root| nodes.roots.contains(root))
        {
            let why =
                "the client CA file contains a node CA, so every client would be trusted as a node"
                    .into();
            return Err(TlsError::File { path: path.clone(), why });
        }
        let nodes = node_roots.clone().map(|roots| verifier(roots, &files.node_ca)).transpose()?;
        let clients = client_roots.map(|roots| verifier(roots, &files.client_ca)).transpose()?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?;
        let server = if all.is_empty() {
            server.with_no_client_auth()
        } else {
            server.with_client_cert_verifier(verifier(all, &files.node_ca)?)
        };
        let server = Arc::new(server.with_single_cert(chain.clone(), key.clone_key())?);
        let dialling = |roots: RootCertStore| -> Result<_, TlsError> {
            let nodes = Arc::new(NodeCertVerifier {
                roots: Arc::new(roots),
                provider: Arc::clone(&provider),
            });
            let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()?;
            let client = client.dangerous().with_custom_certificate_verifier(nodes);
            Ok(Arc::new(client.with_client_auth_cert(chain.clone(), key.clone_key())?))
        };
        let client = node_roots.map(dialling).transpose()?;
        Ok(Self { server, client, nodes, clients, texts })
    }
}

impl PemFile {
    /// All files of a node.
    fn all(files: &TlsFiles) -> Result<Vec<Self>, TlsError> {
        let paths =
            [Some(&files.cert), Some(&files.key), files.node_ca.as_ref(), files.client_ca.as_ref()];
        let read = |path: &PathBuf| match fs::read(path) {
            Ok(pem) => Ok(Self { path: path.clone(), pem }),
            Err(error) => Err(TlsError::File { path: path.clone(), why: error.to_string() }),
        };
        paths.into_iter().flatten().map(read).collect()
    }

    fn bad(&self, why: impl fmt::Display) -> TlsError {
        TlsError::File { path: self.path.clone(), why: why.to_string() }
    }

    fn unreadable(&self, error: rustls::pki_types::pem::Error) -> TlsError {
        match error {
            rustls::pki_types::pem::Error::NoItemsFound => self.bad("no private key found"),
            other => self.bad(other),
        }
    }

    /// Parses the file's certificates. Fails if there are none.
    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let some = CertificateDer::pem_slice_iter(&self.pem)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| self.unreadable(e))?;
        if some.is_empty() { Err(self.bad("no certificate found")) } else { Ok(some) }
    }

    /// Parses the file's certificates as trust anchors.
    fn roots(&self) -> Result<RootCertStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in self.certificates()? {
            roots.add(root).map_err(|e| self.bad(e))?;
        }
        Ok(roots)
    }
}

/// Verifier that accepts any certificate signed by the node CA, regardless of its name.
#[derive(Debug)]
struct NodeCertVerifier {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NodeCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let cert = ParsedCertificate::try_from(end_entity)
            .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &cert,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            cert,
            signed,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            cert,
            signed,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        None
    }
}
