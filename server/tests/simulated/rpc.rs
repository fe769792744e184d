//! Native protocol requests over a persistent or one-off connection.

use bytes::{Bytes, BytesMut};
use millpond_node::remote::{handshake, hello, read_frame};
use millpond_runtime::{Conn, ConnWrite, Rt, Runtime, SocketRead, SocketWrite, rt::timeout};
use millpond_wire::{
    frame::{Flags, encode},
    messages::{Code, Failure, Kind},
};
use prost::Message;
use std::{net::SocketAddr, time::Duration};

/// Timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// Reason why a request failed.
#[derive(Debug)]
pub(crate) enum RequestError {
    /// Nothing was sent.
    Unsent,
    /// The request was sent, but its outcome is unknown.
    Unknown,
    Refused(Failure),
}

impl RequestError {
    /// Returns the redirect address of a `NotOwner` error, if it has one.
    pub(crate) fn redirect(&self) -> Option<SocketAddr> {
        let Self::Refused(failure) = self else { return None };
        let named = failure.code() == Code::NotOwner && failure.port != 0;
        named.then(|| SocketAddr::new(failure.host.parse().unwrap(), failure.port as u16))
    }
}

type Read = SocketRead;
type Write = SocketWrite;

/// An idle connection that has completed its handshake.
pub(crate) struct Connection {
    read: Read,
    write: Write,
    buf: BytesMut,
}

impl Connection {
    pub(crate) async fn dial(rt: &Runtime, at: SocketAddr) -> Result<Self, RequestError> {
        let reached = timeout(rt, CONNECT_TIMEOUT, async {
            let (mut read, mut write) = rt.dial(at).await.ok()?.split();
            let mut buf = BytesMut::new();
            handshake(&mut read, &mut write, &mut buf, &hello()).await.ok()?;
            Some(Self { read, write, buf })
        });
        reached.await.ok().flatten().ok_or(RequestError::Unsent)
    }

    /// Sends one request and returns the response and its payload.
    ///
    /// After a timeout the connection must be discarded, because the request may still arrive.
    pub(crate) async fn call<M: Message + Default>(
        &mut self,
        rt: &Runtime,
        kind: Kind,
        request: &impl Message,
        payload: &[u8],
    ) -> Result<(M, BytesMut), RequestError> {
        let response = timeout(rt, RESPONSE_TIMEOUT, async {
            let pieces = [
                encode(kind, Flags::REQUEST, 1, request, payload.len()),
                Bytes::copy_from_slice(payload),
            ];
            let pieces = if payload.is_empty() { &pieces[..1] } else { &pieces[..] };
            self.write.send(pieces).await.ok()?;
            read_frame(&mut self.read, &mut self.buf).await.ok()
        });
        let Ok(Some(frame)) = response.await else { return Err(RequestError::Unknown) };
        if frame.flags.is_failure() {
            return Err(RequestError::Refused(frame.message().unwrap()));
        }
        let message = frame.message().unwrap();
        Ok((message, frame.payload))
    }
}

/// Sends one request on a new connection.
pub(crate) async fn call<M: Message + Default>(
    rt: &Runtime,
    at: SocketAddr,
    kind: Kind,
    request: &impl Message,
    payload: &[u8],
) -> Result<(M, BytesMut), RequestError> {
    Connection::dial(rt, at).await?.call(rt, kind, request, payload).await
}
