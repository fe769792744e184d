//! The reply to a command, and the errors in it.

use crate::error::{Effect, Error, Result, WriteError};
use bson::{Bson, RawBsonRef, RawDocument};
use bytes::Bytes;
use serde::{Deserialize, de::DeserializeOwned};

/// A reply document.
pub(super) struct Reply {
    doing: String,
    bytes: Bytes,
}

/// The fields of a reply with `ok: 0`.
#[derive(Deserialize)]
struct Failed {
    code: i32,
    errmsg: String,
    #[serde(default, rename = "errorLabels")]
    labels: Vec<String>,
}

/// The fields of the reply to an insert, an update or a delete.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Written {
    /// Documents that were inserted, matched, upserted or deleted.
    pub(super) n: u64,
    #[serde(default)]
    pub(super) n_modified: u64,
    #[serde(default)]
    pub(super) upserted: Vec<Upserted>,
    #[serde(default)]
    pub(super) write_errors: Vec<WriteError>,
}

#[derive(Deserialize)]
pub(super) struct Upserted {
    #[serde(rename = "_id")]
    pub(super) id: Bson,
}

impl Reply {
    pub(super) fn new(doing: &str, bytes: Bytes) -> Self {
        Self { doing: doing.into(), bytes }
    }

    /// Fails unless the reply has `ok: 1`. `effect_of` returns the effect of an error code.
    pub(super) fn check(self, effect_of: impl FnOnce(i32) -> Effect) -> Result<Self> {
        if self.read(|reply| reply.get_f64("ok"))? != 0.0 {
            return Ok(self);
        }
        let Failed { code, errmsg: message, labels } = self.fields()?;
        let wrote_nothing = labels.iter().any(|label| label == "NoWritesPerformed");
        let effect = if wrote_nothing { Effect::None } else { effect_of(code) };
        Err(Error::Command { doing: self.doing, code, message, write_errors: Vec::new(), effect })
    }

    /// Deserializes the whole reply.
    pub(super) fn fields<T: DeserializeOwned>(&self) -> Result<T> {
        self.read(|reply| bson::deserialize_from_slice(reply.as_bytes()))
    }

    /// Returns a field that the reply may have.
    pub(super) fn get(&self, name: &str) -> Option<RawBsonRef<'_>> {
        self.read(|reply| reply.get(name)).ok()?
    }

    /// Extracts a part that the server must have sent.
    pub(super) fn read<'a, T>(
        &'a self,
        extract: impl FnOnce(&'a RawDocument) -> bson::error::Result<T>,
    ) -> Result<T> {
        RawDocument::from_bytes(&self.bytes).and_then(extract).map_err(|error| self.invalid(error))
    }

    /// Returns the bytes of a document inside this reply, without copying them.
    pub(super) fn share(&self, part: &RawDocument) -> Bytes {
        self.bytes.slice_ref(part.as_bytes())
    }

    pub(super) fn invalid(&self, what: impl ToString) -> Error {
        let (doing, endpoint) = (self.doing.clone(), "the server".into());
        Error::Protocol { doing, endpoint, what: what.to_string() }
    }

    /// Fails with the first of `write_errors`, if there is one.
    pub(super) fn check_writes(&self, write_errors: Vec<WriteError>, effect: Effect) -> Result<()> {
        let Some(WriteError { code, message, .. }) = write_errors.first().cloned() else {
            return Ok(());
        };
        Err(Error::Command { doing: self.doing.clone(), code, message, write_errors, effect })
    }
}

/// Deserializes a document of the application.
pub(super) fn deserialize<T: DeserializeOwned>(document: &[u8]) -> Result<T> {
    bson::deserialize_from_slice(document)
        .map_err(|error| Error::bson("deserializing a document", &error))
}
