//! TLS for client connections.

mod pinned;

use bytes::{Buf, BytesMut};
use pinned::Pinned;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    client::WebPkiServerVerifier,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use std::{
    io::{self, BufRead, Write},
    path::Path,
    sync::Arc,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Size of a socket read, in bytes.
const RECEIVE_BYTES: usize = 64 * 1024;

/// Client TLS configuration, including the trusted certificate authorities. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tls(Arc<ClientConfig>);

impl Tls {
    /// Trusts server certificates that match the host name and are signed by a certificate
    /// authority in this PEM file.
    ///
    /// # Errors
    /// If the file cannot be read or contains no valid certificate.
    pub fn with_authority(file: impl AsRef<Path>) -> io::Result<Self> {
        Self::read(file.as_ref(), None)
    }

    /// Like `with_authority`, but also presents a node's certificate and key (PEM), which grants
    /// full access. For cluster operators.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub fn as_node(
        authority: impl AsRef<Path>,
        cert: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> io::Result<Self> {
        Self::read(authority.as_ref(), Some((cert.as_ref(), key.as_ref())))
    }

    /// Trusts a server that has the certificate in this PEM file, whatever its name and its issuer.
    /// With an `authority`, other servers are trusted as by [`Tls::with_authority`].
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub fn with_certificate(file: &Path, authority: Option<&Path>) -> io::Result<Self> {
        let provider = Arc::new(ring::default_provider());
        let verifier = |file| {
            let roots = Arc::new(read_roots(file)?);
            WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
                .build()
                .map_err(invalid)
        };
        let pinned = Pinned {
            certificate: CertificateDer::from_pem_file(file).map_err(invalid)?,
            others: authority.map(verifier).transpose()?,
            algorithms: provider.signature_verification_algorithms,
        };
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config =
            config.map_err(invalid)?.dangerous().with_custom_certificate_verifier(Arc::new(pinned));
        Ok(Self(Arc::new(config.with_no_client_auth())))
    }

    fn read(authority: &Path, identity: Option<(&Path, &Path)>) -> io::Result<Self> {
        let roots = read_roots(authority)?;
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions();
        let config = config.map_err(invalid)?.with_root_certificates(roots);
        let Some((cert, key)) = identity else {
            return Ok(Self(Arc::new(config.with_no_client_auth())));
        };
        let chain =
            CertificateDer::pem_file_iter(cert).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let chain = chain.map_err(|e| invalid(format!("{}: {e}", cert.display())))?;
        let key = PrivateKeyDer::from_pem_file(key)
            .map_err(|e| invalid(format!("{}: {e}", key.display())))?;
        Ok(Self(Arc::new(config.with_client_auth_cert(chain, key).map_err(invalid)?)))
    }
}

fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

fn read_roots(authority: &Path) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(authority).map_err(invalid)? {
        roots.add(root.map_err(invalid)?).map_err(invalid)?;
    }
    if roots.is_empty() { Err(invalid("no certificate found in the file")) } else { Ok(roots) }
}

/// TLS state of one connection. All I/O goes through the stream passed to each call.
pub(crate) struct Session {
    tls: ClientConnection,
    /// Received and still encrypted.
    received: BytesMut,
}

/// A non-blocking `Write` adapter for a socket.
struct TryWriter<'a>(&'a TcpStream);

impl Write for TryWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn tls_error(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Session {
    /// Performs the TLS handshake with the server at `endpoint` (`host:port`).
    pub(crate) async fn handshake(
        config: &Tls,
        endpoint: &str,
        stream: &mut TcpStream,
    ) -> io::Result<Self> {
        let host =
            endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
        let mut tls = ClientConnection::new(Arc::clone(&config.0), name).map_err(tls_error)?;
        tls.set_buffer_limit(None);
        let mut session = Self { tls, received: BytesMut::new() };
        loop {
            let mut out = Vec::new();
            while session.tls.wants_write() {
                session.tls.write_tls(&mut out)?;
            }
            stream.write_all(&out).await?;
            if !session.tls.is_handshaking() {
                return Ok(session);
            }
            session.received.reserve(RECEIVE_BYTES);
            if session.received.is_empty() && stream.read_buf(&mut session.received).await? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "connection closed during the TLS handshake",
                ));
            }
            if let Err(error) = session.process_received() {
                let mut alert = Vec::new();
                while session.tls.wants_write() {
                    session.tls.write_tls(&mut alert)?;
                }
                // Sending the alert is best effort. The original error is returned.
                let _ = stream.write_all(&alert).await;
                return Err(error);
            }
        }
    }

    /// Feeds up to a few KiB of received bytes to rustls.
    fn process_received(&mut self) -> io::Result<()> {
        let taken = self.tls.read_tls(&mut &self.received[..])?;
        self.received.advance(taken);
        self.tls.process_new_packets().map(drop).map_err(tls_error)
    }

    /// Encrypts bytes and waits until all are written.
    pub(crate) async fn send_all(
        &mut self,
        stream: &mut TcpStream,
        bytes: &[u8],
    ) -> io::Result<()> {
        self.put(bytes)?;
        let mut out = Vec::new();
        while self.tls.wants_write() {
            self.tls.write_tls(&mut out)?;
        }
        stream.write_all(&out).await
    }

    /// Waits for plaintext and appends it to `into`.
    pub(crate) async fn read(
        &mut self,
        stream: &TcpStream,
        into: &mut BytesMut,
    ) -> io::Result<usize> {
        loop {
            match self.receive(stream, into) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => stream.readable().await?,
                done => return done,
            }
        }
    }

    /// Encrypts bytes, to be written by [`Session::flush`].
    pub(crate) fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tls.writer().write_all(bytes)
    }

    /// Writes pending ciphertext to the socket. Returns `WouldBlock` if some remains.
    pub(crate) fn flush(&mut self, stream: &TcpStream) -> io::Result<()> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut TryWriter(stream)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                done => drop(done?),
            }
        }
        Ok(())
    }

    /// Reads and decrypts once, without blocking. Returns `Ok(0)` at end of stream and `WouldBlock`
    /// if no plaintext is available.
    pub(crate) fn receive(&mut self, stream: &TcpStream, into: &mut BytesMut) -> io::Result<usize> {
        // Bytes that arrived with the end of the handshake may already be buffered.
        if self.received.is_empty() {
            self.received.reserve(RECEIVE_BYTES);
            if stream.try_read_buf(&mut self.received)? == 0 {
                return Ok(0);
            }
        }
        let before = into.len();
        while !self.received.is_empty() {
            self.process_received()?;
            self.drain_plaintext(into)?;
        }
        // An incomplete TLS record yields no plaintext.
        if into.len() == before {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            Ok(into.len() - before)
        }
    }

    /// Moves all available plaintext to `into`.
    fn drain_plaintext(&mut self, into: &mut BytesMut) -> io::Result<()> {
        loop {
            let mut reader = self.tls.reader();
            let some = match reader.fill_buf() {
                Ok(chunk) => {
                    into.extend_from_slice(chunk);
                    chunk.len()
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => 0,
                Err(e) => return Err(e),
            };
            reader.consume(some);
            if some == 0 {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn handshake_with_a_plaintext_server_gives_no_certificate_advice() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let address = listener.local_addr().expect("bound").to_string();
        tokio::spawn(async move {
            // A plaintext server closes the connection: a TLS record is not a valid frame.
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await;
            }
        });
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("supported")
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let client = Client::builder().bootstrap(&address).tls(Tls(Arc::new(config)));
        let error = client.connect().await.expect_err("the server does not use TLS");
        assert!(error.advice().contains("whether the server expects TLS"), "{}", error.advice());
    }
}
