//! Connection setup: TLS handshake, `Hello` and authentication. Requests are sent one at a time,
//! before any other traffic.

use super::{CloseReason, ConnConfig, FRAME_BYTES_MAX};
use crate::{login, tls::Session};
use bytes::BytesMut;
use millpond_wire::{
    VERSION,
    frame::{Decoder, Flags, Frame, encode},
    messages::{Failure, Hello, Kind, Login, LoginReply, Welcome},
};
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// A connection that is ready for requests.
pub(super) struct Opened {
    pub(super) stream: TcpStream,
    pub(super) tls: Option<Session>,
    /// Received bytes that are not decoded yet.
    pub(super) buf: BytesMut,
}

/// Connects, performs the handshake and authenticates.
pub(super) async fn open(endpoint: &str, config: &ConnConfig) -> Result<Opened, CloseReason> {
    let mut stream = TcpStream::connect(endpoint).await.map_err(|e| e.to_string())?;
    // Disable Nagle's algorithm, so that small requests do not wait for TCP acknowledgements.
    stream.set_nodelay(true).map_err(|e| e.to_string())?;
    let tls = match &config.tls {
        None => None,
        Some(tls) => {
            let session = Session::handshake(tls, endpoint, &mut stream).await;
            Some(session.map_err(|e| format!("TLS handshake failed: {e}"))?)
        }
    };
    let mut opened = Opened { stream, tls, buf: BytesMut::with_capacity(4096) };
    let hello = Hello {
        version_min: VERSION,
        version_max: VERSION,
        client_id: config.client_id.clone(),
        software: concat!("millpond-client ", env!("CARGO_PKG_VERSION")).into(),
        from_node: 0,
    };
    let welcome: Welcome = opened.request(Kind::Hello, &hello).await?;
    tracing::debug!(endpoint, server = welcome.software, core = welcome.core, "connected");
    if let Some(user) = &config.user {
        opened.log_in(user).await?;
    }
    Ok(opened)
}

impl Opened {
    /// Authenticates the client and verifies the server's signature.
    async fn log_in(&mut self, user: &login::User) -> Result<(), CloseReason> {
        let (exchange, message) = user.begin()?;
        let first = Login { mechanism: login::MECHANISM.into(), message: message.into() };
        let LoginReply { message } = self.request(Kind::Login, &first).await?;
        // Key derivation takes milliseconds unless it is cached.
        let proving = tokio::task::spawn_blocking(move || exchange.prove(&message));
        let (proven, message) = proving.await.map_err(|e| e.to_string())??;
        let LoginReply { message } = self
            .request(Kind::Login, &Login { mechanism: String::new(), message: message.into() })
            .await?;
        Ok(proven.check(&message)?)
    }

    /// Sends a request and waits for its reply.
    async fn request<A: Message + Default>(
        &mut self,
        kind: Kind,
        request: &impl Message,
    ) -> Result<A, CloseReason> {
        let request = encode(kind, Flags::REQUEST, 0, request, 0);
        match &mut self.tls {
            None => self.stream.write_all(&request).await,
            Some(tls) => tls.send_all(&mut self.stream, &request).await,
        }
        .map_err(|e| e.to_string())?;
        let frame = self.frame().await?;
        if frame.flags.is_failure() {
            return Err(CloseReason::refused(
                frame.message::<Failure>().map_err(|e| e.to_string())?,
            ));
        }
        if frame.kind != kind {
            return Err(format!("unexpected {:?} frame in response to {kind:?}", frame.kind).into());
        }
        Ok(frame.message().map_err(|e| e.to_string())?)
    }

    async fn frame(&mut self) -> Result<Frame, CloseReason> {
        let decoder = Decoder { frame_bytes_max: FRAME_BYTES_MAX };
        loop {
            if let Some(frame) = decoder.decode(&mut self.buf).map_err(|e| e.to_string())? {
                return Ok(frame);
            }
            let read = match &mut self.tls {
                None => self.stream.read_buf(&mut self.buf).await,
                Some(tls) => tls.read(&self.stream, &mut self.buf).await,
            };
            if read.map_err(|e| e.to_string())? == 0 {
                return Err(
                    "connection closed during the handshake; is it a Millpond server, and \
                     does it require TLS?"
                        .into(),
                );
            }
        }
    }
}
