//! The APIs and versions that the codec can decode.
//!
//! Keys, names and ranges come from the generated schemas of Kafka 4.1. The frontend's table
//! (`server/frontend/src/kafka/apis.rs`) selects the versions that are served.

use crate::{
    WireError,
    schema::{SCHEMAS, Schema},
};

/// Descriptor of one Kafka API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    /// The API key.
    pub key: i16,
    /// Kafka's name for the API.
    pub name: &'static str,
    /// The oldest supported version.
    pub min: i16,
    /// The newest supported version.
    pub max: i16,
    /// The first version with compact lengths and tagged fields (KIP-482), `i16::MAX` if none has
    /// them.
    pub flexible: i16,
}

impl Api {
    const fn of(schema: &Schema) -> Self {
        let Schema { key, name, min, max, flexible, .. } = *schema;
        let api = Self { key, name, min, max, flexible };
        match name.as_bytes() {
            // The handwritten codecs do not gain versions with the schemas.
            b"Produce" => api.limited_to(3, 13),
            b"Fetch" => api.limited_to(4, 18),
            b"Metadata" => api.limited_to(0, 12),
            b"ApiVersions" => api.limited_to(0, 4),
            // Version 0 is followed by bytes without a header.
            b"SaslHandshake" => api.limited_to(1, max),
            _ => api,
        }
    }

    /// Returns the API that Kafka calls `name`.
    ///
    /// # Panics
    /// If it has no schema. In a constant, that is a compile error.
    #[must_use]
    pub const fn named(name: &str) -> Self {
        let mut n = 0;
        while !ALL[n].name.eq_ignore_ascii_case(name) {
            n += 1;
            assert!(n < ALL.len(), "unknown API: run server/kafka/scripts/generate-schemas");
        }
        ALL[n]
    }

    /// Narrows the supported versions to `min..=max`.
    ///
    /// # Panics
    /// If one of them is unsupported. In a constant, that is a compile error.
    #[must_use]
    pub const fn limited_to(self, min: i16, max: i16) -> Self {
        assert!(self.min <= min && min <= max && max <= self.max, "the codec lacks these versions");
        Self { min, max, ..self }
    }

    /// Whether a version is flexible.
    #[must_use]
    pub const fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible
    }

    /// Rejects unsupported versions.
    pub fn check(&self, version: i16) -> Result<(), WireError> {
        let Self { name, min, max, .. } = *self;
        if (min..=max).contains(&version) {
            Ok(())
        } else {
            Err(WireError::Version { name, version, min, max })
        }
    }

    /// Returns the oldest advertised version.
    ///
    /// For Produce this is 0, although 0 to 2 are rejected: otherwise librdkafka before 2.8
    /// disables compression or falls back to older message formats (KAFKA-18659). The same holds
    /// for SaslHandshake: without version 0, librdkafka assumes a broker older than Kafka 0.10.
    #[must_use]
    pub const fn advertised_min(&self) -> i16 {
        if self.key == PRODUCE.key || self.key == SASL_HANDSHAKE.key { 0 } else { self.min }
    }

    /// The version of its request headers: 2, with tagged fields, for flexible versions, else 1.
    #[must_use]
    pub const fn request_header(&self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// Returns the response header version: 1, with tagged fields, for flexible versions,
    /// otherwise 0. ApiVersions always uses 0, because the client does not yet know what the server
    /// supports (KIP-511).
    #[must_use]
    pub const fn response_header(&self, version: i16) -> i16 {
        if self.is_flexible(version) && self.key != API_VERSIONS.key { 1 } else { 0 }
    }
}

/// Appends record batches. From 13 on by topic ids.
pub const PRODUCE: Api = Api::named("Produce");
/// Reads record batches. From 13 on by topic ids.
pub const FETCH: Api = Api::named("Fetch");
/// Describes brokers, topics and partition leaders.
pub const METADATA: Api = Api::named("Metadata");
/// Selects a SASL mechanism. Version 0 is followed by bytes without a header.
pub const SASL_HANDSHAKE: Api = Api::named("SaslHandshake");
/// Lists the supported APIs and versions.
pub const API_VERSIONS: Api = Api::named("ApiVersions");

/// All APIs, sorted by key.
pub const ALL: &[Api] = &{
    let mut all = [Api::of(&SCHEMAS[0]); SCHEMAS.len()];
    let mut n = 1;
    while n < all.len() {
        all[n] = Api::of(&SCHEMAS[n]);
        n += 1;
    }
    all
};

/// Returns the API with this key.
pub fn api(key: i16) -> Result<&'static Api, WireError> {
    ALL.iter().find(|api| api.key == key).ok_or(WireError::Api { key })
}

#[cfg(test)]
mod tests;
