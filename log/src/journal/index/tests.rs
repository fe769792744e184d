use super::*;
use proptest::prelude::*;

const HEADER: FileHeader =
    FileHeader { cluster_id: 1, node_id: 1, log_dir: 0, file_seq: 7, nonce: 99, file_len: 1 << 20 };

/// Returns a run with entries of these numbers of records.
fn run(group: u64, records: &[u64]) -> Run {
    let mut next_offset = Offset(40);
    let entry = |(n, &records): (u64, &u64)| {
        let base_offset = next_offset;
        next_offset = base_offset.plus(records);
        TailEntry {
            index: Index(10 + n),
            term: Term(n / 2),
            kind: if records == 0 { EntryKind::Raft } else { EntryKind::Batch },
            base_offset,
            next_offset,
            max_timestamp: -(n as i64),
            arrived_ms: 1000 + n as i64,
            location: Location { file_seq: 7, position: 4160 + 900 * n, len: 800, stamp: 5 },
            payload: None,
        }
    };
    Run { group: GroupId(group), entries: (0..).zip(records).map(entry).collect() }
}

fn encoded(runs: &[Run]) -> Vec<u8> {
    encode(&HEADER, runs.iter().map(|run| (run.group, run.entries.iter())))
}

#[test]
fn an_index_of_an_earlier_use_of_the_file_is_invalid() {
    let bytes = encoded(&[run(1, &[3])]);
    assert!(decode(&FileHeader { nonce: 100, ..HEADER }, &bytes).is_err());
}

#[test]
fn every_flipped_byte_and_every_truncation_is_detected() {
    let bytes = encoded(&[run(1, &[3, 0]), run(2, &[1])]);
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x40;
        assert!(decode(&HEADER, &flipped).is_err(), "flipped at {at}");
        assert!(decode(&HEADER, &bytes[..at]).is_err(), "truncated at {at}");
    }
}

#[test]
fn an_entry_outside_the_file_is_refused() {
    let mut outside = run(1, &[3]);
    outside.entries[0].location.position = HEADER.file_len - 1;
    assert!(decode(&HEADER, &encoded(&[outside])).is_err());
}

proptest! {
    #[test]
    fn runs_round_trip(all in prop::collection::vec(prop::collection::vec(0u64..500, 1..9), 0..5)) {
        let runs: Vec<Run> = (0..).zip(&all).map(|(group, records)| run(group, records)).collect();
        let mut bytes = encoded(&runs);
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        prop_assert_eq!(decode(&HEADER, &bytes).ok(), Some(runs));
    }
}
