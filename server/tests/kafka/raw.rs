//! A raw Kafka client.

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::RequestHeader,
    protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes},
};
use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Raw(TcpStream);

impl Raw {
    pub(crate) fn connect(server: &str) -> Self {
        let socket = TcpStream::connect(server).expect("it listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("set");
        socket.set_nodelay(true).expect("set");
        Self(socket)
    }

    /// Sends bytes and ignores errors. [`Raw::receive`] detects a closed connection.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes);
    }

    /// Returns the correlation ID and the remaining bytes of the next response, or `None` if the
    /// connection is closed.
    pub(crate) fn receive(&mut self) -> Option<(i32, Vec<u8>)> {
        let mut len = [0; 4];
        match self.0.read_exact(&mut len) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("timed out waiting for a response or a close")
            }
            Err(_) => return None,
        }
        let mut frame = vec![0; u32::from_be_bytes(len) as usize];
        self.0.read_exact(&mut frame).ok()?;
        let correlation_id = i32::from_be_bytes(frame[..4].try_into().expect("four bytes"));
        Some((correlation_id, frame.split_off(4)))
    }
}

impl Raw {
    /// Sends a `kafka_protocol` request and returns its response, or `None` if the connection is
    /// closed.
    pub(crate) fn call<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        const CORRELATION_ID: i32 = 4711;
        let header =
            RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let header = header
            .with_correlation_id(CORRELATION_ID)
            .with_client_id(Some(StrBytes::from_static_str("test")));
        let mut frame = BytesMut::new();
        header.encode(&mut frame, R::header_version(version)).expect("a header");
        request.encode(&mut frame, version).expect("a request of this version");
        self.send(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat());
        let (correlation_id, body) = self.receive()?;
        assert_eq!(correlation_id, CORRELATION_ID);
        // Skip the empty tagged fields of a flexible header.
        let tags = usize::from(<R::Response as HeaderVersion>::header_version(version) > 0);
        let mut body = Bytes::from(body).slice(tags..);
        let response = R::Response::decode(&mut body, version).expect("an answer of this version");
        assert!(body.is_empty(), "{} bytes follow", body.len());
        Some(response)
    }
}

/// A request with a header of version 1 and this body.
pub(crate) fn request(correlation_id: i32, key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(key.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(correlation_id.to_be_bytes());
    frame.extend(4_i16.to_be_bytes());
    frame.extend(b"test");
    frame.extend(body);
    [&(frame.len() as u32).to_be_bytes()[..], &frame].concat()
}

/// Encodes an ApiVersions request with a flexible header, for version 3 or later (including unknown
/// versions).
pub(crate) fn api_versions(correlation_id: i32, version: i16) -> Vec<u8> {
    request(correlation_id, 18, version, &[0, 5, b't', b'e', b's', b't', 2, b'1', 0])
}

/// Metadata of no topic at all.
pub(crate) fn metadata(correlation_id: i32) -> Vec<u8> {
    request(correlation_id, 3, 4, &[0, 0, 0, 0, 0])
}
