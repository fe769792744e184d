//! A connection to one broker, with one request at a time.

use super::config::Config;
use crate::error::{Error, Result};
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiKey, ApiVersionsRequest, RequestHeader, ResponseHeader, SaslAuthenticateRequest,
        SaslHandshakeRequest, api_versions_response::ApiVersion,
    },
    protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes},
};
use std::{io, ops::RangeInclusive, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The versions of a request that this program is written for. Kafka 2.5 to 4 have one of each.
fn versions_of(key: i16) -> RangeInclusive<i16> {
    match ApiKey::try_from(key) {
        Ok(ApiKey::Fetch) => 10..=12,
        Ok(ApiKey::ListOffsets) => 2..=6,
        Ok(ApiKey::Metadata) => 7..=12,
        Ok(ApiKey::OffsetForLeaderEpoch) => 2..=4,
        Ok(ApiKey::OffsetFetch) => 7..=7,
        Ok(ApiKey::ListGroups | ApiKey::DescribeGroups) => 0..=4,
        Ok(ApiKey::DescribeConfigs | ApiKey::DescribeAcls) => 1..=3,
        Ok(ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) => 1..=1,
        _ => 0..=0,
    }
}

/// Fails for an error code of Kafka.
pub(super) fn check(code: i16) -> Result {
    let Some(error) = ResponseError::try_from_code(code) else { return Ok(()) };
    let advice = match code {
        29..=31 => "give the user the ACLs that docs/move-from-kafka.md lists",
        33 => "check sasl.mechanism in the file of --config",
        _ => "",
    };
    let failure = Error::fatal(format!("Kafka: {error:?}"), advice);
    Err(Error { is_transient: error.is_retriable(), code: Some(code.into()), ..failure })
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

pub(super) struct Connection {
    address: String,
    stream: Box<dyn Stream>,
    versions: Vec<ApiVersion>,
    correlation: i32,
}

fn broken(address: &str, why: &io::Error) -> Error {
    let advice = "check the address, and security.protocol in the file of --config".into();
    Error { advice, ..Error::transient(format!("Kafka at {address}: {why}")) }
}

async fn connect(address: &str, config: &Config) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = &config.tls else { return Ok(Box::new(stream)) };
    let host = address.rsplit_once(':').map_or(address, |it| it.0).trim_matches(['[', ']']);
    let name = host.to_owned().try_into().map_err(io::Error::other)?;
    Ok(Box::new(tokio_rustls::TlsConnector::from(tls.clone()).connect(name, stream).await?))
}

impl Connection {
    pub(super) async fn open(address: &str, config: &Config) -> Result<Self> {
        let stream = timeout(CONNECT_TIMEOUT, connect(address, config)).await;
        let stream =
            stream.unwrap_or_else(|late| Err(late.into())).map_err(|why| broken(address, &why))?;
        let mut this =
            Self { address: address.into(), stream, versions: Vec::new(), correlation: 0 };
        this.versions = this.call_at(&ApiVersionsRequest::default(), 0).await?.api_keys;
        let Some(login) = &config.login else { return Ok(this) };
        let handshake = SaslHandshakeRequest::default().with_mechanism(text(login.mechanism.name));
        check(this.call(&handshake).await?.error_code)?;
        let exchange = async |message: String| {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let reply = this.call(&request).await?;
            check(reply.error_code)
                .map_err(|it| Error { advice: "check the user and the password".into(), ..it })?;
            Ok(String::from_utf8_lossy(&reply.auth_bytes).into_owned())
        };
        login.run(exchange).await.map(|()| this)
    }

    pub(super) async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response> {
        let theirs = self.versions.iter().find(|it| it.api_key == R::KEY);
        let is_known = |version: &i16| {
            theirs.is_some_and(|it| (it.min_version..=it.max_version).contains(version))
        };
        let version = versions_of(R::KEY).rfind(is_known).ok_or_else(|| {
            let message = format!(
                "Kafka at {} lacks a usable version of the request {}",
                self.address,
                R::KEY
            );
            Error::fatal(message, "the source must be Kafka 2.5 or newer")
        })?;
        self.call_at(request, version).await
    }

    async fn call_at<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.correlation = self.correlation.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation)
            .with_client_id(Some(text("millpond-migrate")));
        let mut frame = BytesMut::new();
        frame.put_u32(0);
        let encoded = header.encode(&mut frame, R::header_version(version));
        encoded.and_then(|()| request.encode(&mut frame, version)).map_err(Error::malformed)?;
        let length = (frame.len() - 4) as u32;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        let reply = timeout(REQUEST_TIMEOUT, self.exchange(&frame)).await;
        let mut reply = reply
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|why| broken(&self.address, &why))?;
        let header = ResponseHeader::decode(&mut reply, R::Response::header_version(version));
        if header.map_err(Error::malformed)?.correlation_id != self.correlation {
            return Err(Error::malformed("it belongs to another request"));
        }
        R::Response::decode(&mut reply, version).map_err(Error::malformed)
    }

    async fn exchange(&mut self, frame: &[u8]) -> io::Result<Bytes> {
        self.stream.write_all(frame).await?;
        self.stream.flush().await?;
        let length = self.stream.read_u32().await? as usize;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other("the response is not in Kafka's protocol"));
        }
        let mut reply = vec![0; length];
        self.stream.read_exact(&mut reply).await?;
        Ok(reply.into())
    }
}
