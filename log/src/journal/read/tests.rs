use super::*;
use crate::{entry::EntryKind, journal::batch::JournalBatch, lsn::Lsn};
use millpond_runtime::{Index, Offset, Term};
use proptest::prelude::*;

const GROUP: GroupId = GroupId(3);
const SEAL: Seal = Seal { nonce: 77, stamp: 1234 };
const COMMIT_AT: u64 = 8192;

fn entry(index: u64, location: Location) -> TailEntry {
    TailEntry {
        index: Index(index),
        term: Term(2),
        kind: EntryKind::Batch,
        base_offset: Offset(index),
        next_offset: Offset(index + 1),
        max_timestamp: 0,
        arrived_ms: 0,
        location,
        payload: None,
    }
}

fn payload(index: u64, len: usize) -> Vec<u8> {
    (0..len).map(|n| (n as u64 * 7 + index) as u8).collect()
}

/// Returns a commit with payloads of these lengths, and their entries.
fn commit(lens: &[usize]) -> (Vec<u8>, Vec<TailEntry>) {
    let mut batch = JournalBatch::new(Vec::new(), SEAL, 1, COMMIT_AT, Lsn(0));
    let mut entries = Vec::new();
    for (index, &len) in (1..).zip(lens) {
        entries.push(entry(index, batch.next_location(len)));
        let head = FrameHead {
            kind: FrameKind::Entry,
            variant: EntryKind::Batch as u8,
            group: GROUP,
            index: Index(index),
            term: Term(2),
        };
        batch.put(&head, &payload(index, len), Lsn(index));
    }
    (batch.finish(1, 0).0, entries)
}

fn read(commit: &[u8], group: GroupId, entry: &TailEntry, nonce: u64) -> Result<Bytes, u64> {
    let Range { start, end } = sectors_of(&entry.location);
    payload_of(
        group,
        entry,
        nonce,
        &commit[(start - COMMIT_AT) as usize..(end - COMMIT_AT) as usize],
    )
}

proptest! {
    #[test]
    fn payloads_are_read_at_any_alignment(lens in prop::collection::vec(0usize..1600, 1..12)) {
        let (bytes, entries) = commit(&lens);
        for (entry, len) in entries.iter().zip(lens) {
            let expected = payload(entry.index.0, len);
            prop_assert_eq!(read(&bytes, GROUP, entry, SEAL.nonce), Ok(expected.into()));
        }
    }
}

#[test]
fn other_data_is_never_returned() {
    let (mut bytes, entries) = commit(&[100, 2000]);
    let second = &entries[1];
    assert_eq!(read(&bytes, GROUP, second, SEAL.nonce + 1), Err(COMMIT_AT), "a recycled file");
    assert_eq!(read(&bytes, GroupId(4), second, SEAL.nonce), Err(COMMIT_AT), "another group");
    assert_eq!(payload_of(GROUP, second, SEAL.nonce, &bytes[..1024]), Err(COMMIT_AT + 1024));
    bytes[1100] ^= 1;
    assert_eq!(read(&bytes, GROUP, second, SEAL.nonce), Err(COMMIT_AT + 1024));
    assert!(read(&bytes, GROUP, &entries[0], SEAL.nonce).is_ok(), "its sector is intact");
}

#[test]
fn neighbouring_frames_share_a_read() {
    let at = |(file_seq, kib, len): (u64, u64, u32)| {
        entry(1, Location { file_seq, position: kib << 10, len: len << 10, stamp: 1 })
    };
    let entries = [(1, 4, 7), (1, 20, 7), (1, 100, 7), (1, 108, 900), (2, 1030, 7)].map(at);
    let reads: Vec<_> = spans(&entries)
        .iter()
        .map(|span| (span.entries.len(), span.bytes.start >> 10, span.bytes.end >> 10))
        .collect();
    assert_eq!(reads, [(2, 4, 28), (1, 100, 108), (1, 108, 1024), (1, 1028, 1040)]);
}
