use super::*;
use crate::{
    journal::{batch::JournalBatch, format::FrameHead, sector::Seal},
    lsn::Lsn,
};
use millpond_runtime::{GroupId, Index, Term};
use proptest::prelude::*;

const FILE: FileHeader =
    FileHeader { cluster_id: 1, node_id: 2, log_dir: 3, file_seq: 4, nonce: 5, file_len: 1 << 16 };

/// Returns a journal file with three commits: a control frame, a sync marker, a control frame.
fn journal() -> Vec<u8> {
    let mut bytes = vec![0; FILE.file_len as usize];
    bytes[..64].copy_from_slice(&FILE.encode());
    let (mut position, mut prev_crc) = (FIRST_COMMIT as usize, 0);
    for (seq, payload) in [(7, Some([1u8; 8])), (8, None), (9, Some([2u8; 8]))] {
        let seal = Seal { nonce: FILE.nonce, stamp: seq as u32 };
        let mut batch = JournalBatch::new(
            Vec::with_capacity(1 << 20),
            seal,
            FILE.file_seq,
            position as u64,
            Lsn(0),
        );
        if let Some(payload) = payload {
            let head = FrameHead {
                kind: FrameKind::Trim,
                variant: 0,
                group: GroupId(6),
                index: Index(0),
                term: Term(0),
            };
            batch.put(&head, &payload, Lsn(0));
        }
        let (commit, crc) = batch.finish(seq, prev_crc);
        bytes[position..position + commit.len()].copy_from_slice(&commit);
        prev_crc = crc;
        position += commit.len();
    }
    bytes
}

#[test]
fn journal_file_is_described_commit_by_commit() {
    let output = describe(&journal(), true);
    let expected = "\
journal file 4 of log directory 3, node 2, cluster 0000000000000001: 65536 bytes, nonce 0000000000000005
byte       4096  commit        7  1 frames, 44 bytes
byte       4160    Trim group 6 to offset 72340172838076673
byte       8192  commit        8  sync marker for the previous commit
byte      12288  commit        9  1 frames, 44 bytes
byte      12352    Trim group 6 to offset 144680345676153346
ends at byte 16384; the rest is zeros, stale data from before recycling, or an unsynced commit
";
    assert_eq!(output, expected);
}

#[test]
fn corruption_is_reported_with_its_position_and_skipped() {
    let mut bytes = journal();
    bytes[8200] ^= 1;
    let output = describe(&bytes, false);
    assert!(output.contains("DAMAGED at byte 8192: corrupt commit header"), "{output}");
    assert!(output.contains("DAMAGED at byte 8192: commit 9 at byte 12288 proves"), "{output}");
    let mut bytes = journal();
    bytes[4096 + 64 + 40] ^= 1;
    let output = describe(&bytes, false);
    assert!(output.contains("DAMAGED at byte 4096: corrupt sector"), "{output}");
    assert!(output.contains("commit        9"), "{output}");
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..9000),
        journal in any::<bool>(),
    ) {
        if journal && bytes.len() > 64 {
            bytes[..64].copy_from_slice(&FILE.encode());
        }
        prop_assert!(!describe(&bytes, true).is_empty());
    }
}
