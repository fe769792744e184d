//! Validates request bodies before they reach the generated decoders of `kafka-protocol`.
//!
//! Those decoders allocate whatever count they read: an array length of `7f ff ff ff` aborts the
//! process. So each body is first checked against its schema:
//! - Every length and count fits in the remaining bytes.
//! - Only nullable fields are null.
//! - Known tagged fields match their declared size.
//! - All arrays together have at most [`ELEMENTS_MAX`] elements.
//!
//! The schema, not the input, bounds the nesting depth, and the check allocates nothing. UTF-8
//! validation is left to the decoder.
//!
//! [`encode_response`] frames the responses that the crate encodes.

use crate::{
    Api, Reader, WireError, response,
    schema::{Field, Kind, Schema},
};
use bytes::Bytes;
use kafka_protocol::protocol::{Decodable, Encodable};

/// Maximum number of array elements and tagged fields in one request.
///
/// A decoded element takes at most 128 bytes plus its strings, whatever its wire size. An element
/// with an unknown tagged field takes about 540 bytes and counts as two. The total is at most about
/// 70 MiB.
pub const ELEMENTS_MAX: usize = 256 * 1024;

/// Validates and decodes a request body, ignoring trailing bytes ([`super`]). Call [`Api::check`]
/// first: this function accepts all versions of Kafka 4.1.
pub fn decode_guarded<T: Decodable>(
    key: i16,
    version: i16,
    body: &mut Bytes,
) -> Result<T, WireError> {
    check(key, version, body)?;
    T::decode(body, version).map_err(|e| WireError::Decode { key, version, why: e.to_string() })
}

/// Encodes a `kafka-protocol` response as a frame, in buffers to be sent in order.
pub fn encode_response(
    api: &Api,
    version: i16,
    correlation_id: i32,
    body: &impl Encodable,
) -> Result<Vec<Bytes>, WireError> {
    let mut w = response(api, version, correlation_id);
    body.encode(w.raw(), version).map_err(|e| WireError::Encode {
        name: api.name,
        version,
        why: e.to_string(),
    })?;
    Ok(w.finish_frame())
}

/// Validates a request body up to its last field, and returns the number of elements and tagged
/// fields.
pub fn check(key: i16, version: i16, body: &Bytes) -> Result<usize, WireError> {
    let (schema, flexible) = Schema::of(key, version)?;
    let mut r = Reader::new(body.clone(), flexible);
    let mut walk = Walk { version, elements: 0 };
    walk.fields(&mut r, schema.fields, schema.name)?;
    Ok(walk.elements)
}

/// State of a validation pass over one body.
struct Walk {
    version: i16,
    /// Elements and tagged fields declared so far.
    elements: usize,
}

impl Walk {
    fn fields(
        &mut self,
        r: &mut Reader,
        fields: &[Field],
        what: &'static str,
    ) -> Result<(), WireError> {
        let version = self.version;
        for field in fields.iter().filter(|field| field.is_in(version) && field.tag.is_none()) {
            self.field(r, field)?;
        }
        let tags = r.tags(what, |tag, r| {
            let known = fields.iter().find(|field| field.is_in(version) && field.tag == Some(tag));
            known.map(|field| self.field(r, field)).transpose().map(|found| found.is_some())
        })?;
        self.count(tags, what)
    }

    fn field(&mut self, r: &mut Reader, field: &Field) -> Result<(), WireError> {
        let what = field.name;
        let may_be_null = field.may_be_null(self.version);
        if may_be_null && matches!(field.kind, Kind::Struct(_)) {
            let at = r.at();
            match r.i8(what)? {
                -1 => return Ok(()),
                1 => {}
                found => return Err(WireError::Presence { what, at, found }),
            }
        }
        if self.value(r, &field.kind, what)? || may_be_null {
            Ok(())
        } else {
            Err(WireError::Null { what })
        }
    }

    /// Skips one value. Returns false for a null string, byte field or array.
    fn value(
        &mut self,
        r: &mut Reader,
        kind: &Kind,
        what: &'static str,
    ) -> Result<bool, WireError> {
        let length = match kind {
            Kind::Fixed(bytes) => Some(*bytes),
            Kind::Text => r.string_length(what)?,
            Kind::Bytes => r.bytes_length(what)?,
            Kind::Struct(fields) => return self.fields(r, fields, what).map(|()| true),
            Kind::Array(of) => return self.array(r, of, what),
        };
        length.map(|bytes| r.skip(bytes, what)).transpose().map(|found| found.is_some())
    }

    fn array(&mut self, r: &mut Reader, of: &Kind, what: &'static str) -> Result<bool, WireError> {
        let least = of.least_bytes(self.version, r.is_flexible());
        let Some(count) = r.nullable_count(least, what)? else { return Ok(false) };
        self.count(count, what)?;
        for _ in 0..count {
            if !self.value(r, of, what)? {
                return Err(WireError::Null { what });
            }
        }
        Ok(true)
    }

    fn count(&mut self, more: usize, what: &'static str) -> Result<(), WireError> {
        self.elements += more;
        if self.elements > ELEMENTS_MAX {
            Err(WireError::Elements { what, limit: ELEMENTS_MAX })
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests;
