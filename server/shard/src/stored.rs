//! The encoding on disk of the types that also travel between nodes. [`Wire`] describes its rules.

use crate::{
    codec::{Wire, wire_enum, wire_struct},
    error::Malformed,
    fence::Fence,
    kind::ChangeKind,
    record::Origin,
    response::Totals,
    transaction::{
        Event, Events, GroupOffset, Intent, Manifest, Outputs, Prepared, Publisher, SessionId,
        TransactionId,
    },
};
use bytes::Bytes;
use millpond_query::{Code, Error as QueryError, index::IndexId};

wire_struct!(TransactionId { session, number });
wire_struct!(SessionId { uuid, user });
wire_struct!(Totals { documents, bytes });
wire_struct!(IndexId { 0 });
wire_enum!(ChangeKind {
    1 => Insert, 2 => Update, 3 => Replace, 4 => Delete, 5 => Ceiling, 6 => Indexes,
    7 => Prepare, 8 => Commit, 9 => End, 10 => Fence, 11 => Order
});
wire_struct!(Fence { generation, time });
wire_struct!(QueryError { code, message, details });
wire_struct!(Code { 0 });
wire_struct!(Manifest { participants, outputs });
wire_struct!(Outputs { events, offsets });
wire_struct!(GroupOffset { group, topic_id, partition, offset });
wire_struct!(Events { topic_id, partition, publisher, records });
wire_struct!(Event { key, value, headers });
wire_struct!(Publisher { id, epoch });
wire_struct!(Origin { transaction, statement, is_first });
wire_struct!(Prepared { id, manifest, intents });

/// The bits of an intent's first byte that announce further fields. The others are its kind.
const INTENT_HAS_PROVENANCE: u8 = 0x80;
const INTENT_HAS_NUMBER: u8 = 0x40;
const INTENT_HAS_ORIGIN: u8 = 0x20;

impl Wire for Intent {
    fn put(&self, out: &mut Vec<u8>) {
        let first = out.len();
        self.kind.put(out);
        self.key.put(out);
        self.document.put(out);
        self.description.put(out);
        self.previous.put(out);
        out[first] |= INTENT_HAS_NUMBER;
        self.write_number.put(out);
        if let Some(provenance) = &self.provenance {
            out[first] |= INTENT_HAS_PROVENANCE;
            provenance.put(out);
        }
        if let Some(origin) = &self.origin {
            out[first] |= INTENT_HAS_ORIGIN;
            origin.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let first = u8::take(input)?;
        let has = |bit| first & bit != 0;
        let kind = first & !(INTENT_HAS_PROVENANCE | INTENT_HAS_NUMBER | INTENT_HAS_ORIGIN);
        Ok(Self {
            kind: ChangeKind::decode(vec![kind].into())?,
            key: Wire::take(input)?,
            document: Wire::take(input)?,
            description: Wire::take(input)?,
            previous: Wire::take(input)?,
            write_number: if has(INTENT_HAS_NUMBER) { Wire::take(input)? } else { 0 },
            provenance: has(INTENT_HAS_PROVENANCE).then(|| Wire::take(input)).transpose()?,
            origin: has(INTENT_HAS_ORIGIN).then(|| Wire::take(input)).transpose()?,
        })
    }
}
