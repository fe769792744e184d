//! A framed connection for the native protocol.
//!
//! Large payloads are written to the socket directly, without a copy. Small frames and bytes that
//! the socket does not accept are buffered until the next receive.

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BytesMut};
use millpond_wire::{
    VERSION,
    frame::{Decoder, Flags, Frame, encode},
    messages::{Failure, Hello, InitProducer, InitProducerReply, Kind, Welcome},
};
use std::{io, time::Duration};
use tokio::{io::AsyncReadExt, net::TcpStream};

/// Maximum accepted frame size in bytes.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// Minimum payload size that is sent without copying.
const DIRECT_BYTES_MIN: usize = 8 * 1024;
/// Bytes per read, unless raised with `Conn::set_read_bytes`.
const READ_BYTES: usize = 64 * 1024;
/// Timeout for connecting and the handshake.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A native protocol connection that sends and receives raw frames.
#[derive(Debug)]
pub(crate) struct Conn {
    stream: TcpStream,
    out: BytesMut,
    inbox: BytesMut,
    read_bytes: usize,
    correlation: u64,
    software: String,
}

/// Formats a failure's message and advice.
pub(crate) fn describe(failure: &Failure) -> String {
    if failure.advice.is_empty() {
        failure.message.clone()
    } else {
        format!("{}; {}", failure.message, failure.advice)
    }
}

impl Conn {
    /// Connects and performs the handshake.
    ///
    /// # Errors
    /// If the connection fails or times out, or the server rejects the handshake.
    pub(crate) async fn open(address: &str) -> Result<Self> {
        let doing = || format!("connecting to {address}");
        tokio::time::timeout(OPEN_TIMEOUT, Self::handshake(address))
            .await
            .with_context(doing)?
            .with_context(doing)
    }

    async fn handshake(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (out, inbox) = (BytesMut::new(), BytesMut::with_capacity(READ_BYTES));
        let mut conn = Self {
            stream,
            out,
            inbox,
            read_bytes: READ_BYTES,
            correlation: 0,
            software: String::new(),
        };
        let software = concat!("millpond-bench ", env!("CARGO_PKG_VERSION"));
        let hello = Hello {
            version_min: VERSION,
            version_max: VERSION,
            client_id: "millpond-bench".into(),
            software: software.into(),
            from_node: 0,
        };
        let welcome: Welcome = conn.request(Kind::Hello, &hello).await?;
        conn.software = welcome.software;
        Ok(conn)
    }

    /// The server's software and version.
    #[must_use]
    pub(crate) fn software(&self) -> &str {
        &self.software
    }

    /// Sets the number of bytes per read.
    pub(crate) fn set_read_bytes(&mut self, bytes: usize) {
        self.read_bytes = bytes.clamp(READ_BYTES, 1 << 20);
    }

    /// Sends or buffers a frame, given as its encoded header and message, and its payload.
    ///
    /// # Errors
    /// If the connection is broken.
    pub(crate) fn send(&mut self, head: &[u8], payload: &[u8]) -> Result<()> {
        let mut sent = 0;
        if self.out.is_empty() && payload.len() >= DIRECT_BYTES_MIN {
            match self
                .stream
                .try_write_vectored(&[io::IoSlice::new(head), io::IoSlice::new(payload)])
            {
                Ok(n) => sent = n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error).context("sending"),
            }
        }
        self.out.extend_from_slice(head.get(sent..).unwrap_or_default());
        self.out
            .extend_from_slice(payload.get(sent.saturating_sub(head.len())..).unwrap_or_default());
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        while !self.out.is_empty() {
            match self.stream.try_write(&self.out) {
                Ok(n) => self.out.advance(n),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error).context("sending"),
            }
        }
        Ok(())
    }

    /// Returns the next frame if it is already buffered.
    ///
    /// # Errors
    /// If the received bytes are not a valid frame.
    pub(crate) fn take(&mut self) -> Result<Option<Frame>> {
        Ok(Decoder { frame_bytes_max: FRAME_BYTES_MAX }.decode(&mut self.inbox)?)
    }

    /// Writes buffered output and waits until some bytes arrive. Cancel safe.
    ///
    /// # Errors
    /// If the connection is broken or was closed.
    pub(crate) async fn receive(&mut self) -> Result<()> {
        loop {
            self.flush()?;
            self.inbox.reserve(self.read_bytes);
            let (mut read, write) = self.stream.split();
            let received = if self.out.is_empty() {
                Some(read.read_buf(&mut self.inbox).await)
            } else {
                tokio::select! {
                    received = read.read_buf(&mut self.inbox) => Some(received),
                    writable = write.writable() => { writable.context("sending")?; None }
                }
            };
            if let Some(received) = received {
                ensure!(received.context("receiving")? > 0, "the server closed the connection");
                return Ok(());
            }
        }
    }

    /// The next frame.
    ///
    /// # Errors
    /// If the connection is broken.
    pub(crate) async fn frame(&mut self) -> Result<Frame> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(frame);
            }
            self.receive().await?;
        }
    }

    /// Sends a request and waits for its reply. No other request may be in flight.
    ///
    /// # Errors
    /// If the connection fails or the server rejects the request.
    pub(crate) async fn request<A, B>(&mut self, kind: Kind, message: &A) -> Result<B>
    where
        A: prost::Message,
        B: prost::Message + Default,
    {
        self.correlation += 1;
        let head = encode(kind, Flags::REQUEST, self.correlation, message, 0);
        self.send(&head, &[])?;
        let reply = self.frame().await?;
        decode_reply(&reply)
    }

    /// A new producer's id and epoch.
    ///
    /// # Errors
    /// If the server refuses it.
    pub(crate) async fn producer_id(&mut self) -> Result<(u64, u32)> {
        let reply: InitProducerReply = self.request(Kind::InitProducer, &InitProducer {}).await?;
        Ok((reply.producer_id, reply.epoch))
    }
}

/// Decodes a reply, or returns the failure that it carries as an error.
pub(crate) fn decode_reply<M: prost::Message + Default>(frame: &Frame) -> Result<M> {
    if frame.flags.is_failure() {
        let failure: Failure = frame.message()?;
        bail!("the server refused a {:?} request: {}", frame.kind, describe(&failure));
    }
    ensure!(frame.flags.is_reply(), "the server sent a {:?} request", frame.kind);
    Ok(frame.message()?)
}
