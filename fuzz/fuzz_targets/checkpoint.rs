//! Fuzzes the decoding of checkpointed group state and the replay of journal frames.
#![no_main]

use libfuzzer_sys::fuzz_target;
use millpond_log::{
    Location, Manifest,
    journal::{
        checkpoint::{decode_config, decode_group, encode_config, encode_group},
        format::{Flushed, Frame, FrameHead, FrameKind, Frames},
        replay::Replay,
    },
    producers::Producers,
};
use millpond_runtime::{GroupId, Index, Term, codec::Reader};

/// Returns the length of an encoded group without its settings.
fn len_after_settings(group: &[u8]) -> usize {
    let mut r = Reader::new(group);
    decode_config(&mut r).expect("the group was decoded");
    r.left()
}

/// Checks that decoded values encode back to the same bytes.
fn round_trip(data: &[u8]) {
    let mut r = Reader::new(data);
    if let Ok(group) = decode_group(GroupId(1), &mut r) {
        let mut out = Vec::new();
        encode_group(&group, &mut out);
        let read = &data[..data.len() - r.left()];
        // Undefined flags are dropped, and settings of an old version grow to the current one.
        assert_eq!(len_after_settings(&out), len_after_settings(read));
        let again = decode_group(GroupId(1), &mut Reader::new(&out)).expect("what we encoded");
        assert_eq!(
            (again.config, again.flushed, again.producers),
            (group.config, group.flushed, group.producers)
        );
    }
    if let Ok(manifest) = Manifest::decode(data) {
        assert_eq!(manifest.encode(), data);
    }
    let mut r = Reader::new(data);
    if let Ok(config) = decode_config(&mut r) {
        let mut out = Vec::new();
        encode_config(&config, &mut out);
        assert_eq!(decode_config(&mut Reader::new(&out)), Ok(config));
    }
    let mut r = Reader::new(data);
    if let Ok(flushed) = Flushed::decode(&mut r) {
        let mut out = Vec::new();
        flushed.encode(&mut out);
        assert_eq!(out, data[..data.len() - r.left()]);
    }
    let mut r = Reader::new(data);
    if let Ok(producers) = Producers::decode(&mut r) {
        producers.check_invariants();
        let mut out = Vec::new();
        producers.encode(&mut out);
        assert_eq!(out, data[..data.len() - r.left()]);
    }
    assert!(Frames::new(data).count() <= data.len());
}

/// Parses the input as repeated `len kind group payload` frames and replays them as the first
/// journal file.
fn replay(mut data: &[u8]) {
    let mut replay = Replay::default();
    replay.begin_file(1, true);
    while let [len, kind, group, rest @ ..] = data {
        let (payload, behind) = rest.split_at(usize::from(*len).min(rest.len()));
        data = behind;
        let kinds = [
            FrameKind::CheckpointGroup,
            FrameKind::CheckpointEnd,
            FrameKind::Entry,
            FrameKind::GroupCreate,
            FrameKind::GroupAlter,
            FrameKind::GroupDrop,
            FrameKind::Trim,
            FrameKind::Flushed,
            FrameKind::Hard,
            FrameKind::Truncate,
            FrameKind::Members,
            FrameKind::Install,
        ];
        let head = FrameHead {
            kind: kinds[usize::from(*kind) % kinds.len()],
            variant: 1,
            group: GroupId(u64::from(group % 4)),
            index: Index(u64::from(*kind >> 3)),
            term: Term(1),
        };
        let location = Location { len: payload.len() as u32, ..Location::default() };
        if replay.apply(&Frame { at: 0, head, payload }, location).is_err() {
            return;
        }
    }
    if let Ok(groups) = replay.finish() {
        for group in groups.values() {
            let mut out = Vec::new();
            encode_group(group, &mut out);
            let again = decode_group(group.id, &mut Reader::new(&out));
            assert!(
                again.is_ok(),
                "a group that was replayed is refused in a checkpoint: {:?}",
                again.err()
            );
        }
    }
}

fuzz_target!(|data: &[u8]| {
    round_trip(data);
    replay(data);
});
