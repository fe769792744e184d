//! Request and response headers. All integers are big-endian.
//!
//! ```text
//!   request:  | key i16 | version i16 | correlation i32 |     version 0 ends here
//!             | client id, a legacy nullable string |         version 1 ends here
//!             | tagged fields |                               version 2
//!
//!   response: | correlation i32 | tagged fields |
//!                        version 0 ends here      version 1
//! ```
//!
//! The client id is never compact (KIP-482): a server must be able to read it from an ApiVersions
//! request of any version, even an unknown one. [`Api::request_header`] and
//! [`Api::response_header`] map API versions to header versions.

use crate::{
    Reader, WireError, Writer,
    read::StrBytes,
    versions::{self, Api},
};
use bytes::Bytes;

/// Header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// The API key.
    pub key: i16,
    /// API version of the request body and the response.
    pub version: i16,
    /// Client-chosen request id, echoed in the response.
    pub correlation_id: i32,
    /// Client-chosen name.
    pub client_id: Option<StrBytes>,
}

impl RequestHeader {
    /// Reads a header of version 0 to 2 and returns it with the remaining bytes. Version 0 has no
    /// client id; only one API used it, which Kafka has removed.
    pub fn read(frame: Bytes, header_version: i16) -> Result<(Self, Bytes), WireError> {
        let mut r = Reader::new(frame, header_version >= 2);
        let (key, version) = (r.i16("RequestApiKey")?, r.i16("RequestApiVersion")?);
        let correlation_id = r.i32("CorrelationId")?;
        let client_id =
            if header_version >= 1 { r.legacy_nullable_string("ClientId")? } else { None };
        r.skip_tags("RequestHeader")?;
        Ok((Self { key, version, correlation_id, client_id }, r.rest()))
    }
}

/// A request with a parsed header and an undecoded body.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its header.
    pub header: RequestHeader,
    /// Descriptor of the API.
    pub api: &'static Api,
    /// The body, encoded in [`RequestHeader::version`].
    pub body: Bytes,
}

impl Request {
    /// Reads the header of a frame. The API version only selects the header format and may be
    /// unsupported ([`Api::check`]). An unknown API key is an error.
    pub fn read(frame: Bytes) -> Result<Self, WireError> {
        let mut peek = Reader::new(frame.clone(), false);
        let (key, version) = (peek.i16("RequestApiKey")?, peek.i16("RequestApiVersion")?);
        let api = versions::api(key)?;
        let (header, body) = RequestHeader::read(frame, api.request_header(version))?;
        Ok(Self { header, api, body })
    }
}

/// Starts a response frame and writes its header.
#[must_use]
pub fn response(api: &Api, version: i16, correlation_id: i32) -> Writer {
    let mut w = Writer::frame(api.is_flexible(version));
    w.i32(correlation_id);
    if api.response_header(version) >= 1 {
        w.no_tags();
    }
    w
}

/// A response body with a handwritten encoder.
pub trait ResponseBody {
    /// The API this response belongs to.
    const API: Api;

    /// Writes the body in a supported version ([`Api::check`]).
    fn write(&self, w: &mut Writer, version: i16);

    /// Encodes the length-prefixed frame, in buffers to be sent in order.
    fn frame(&self, version: i16, correlation_id: i32) -> Vec<Bytes> {
        let mut w = response(&Self::API, version, correlation_id);
        self.write(&mut w, version);
        w.finish_frame()
    }
}

#[cfg(test)]
mod tests;
