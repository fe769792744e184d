use super::*;
use crate::types::SegmentMark;
use bytes::BytesMut;
use millpond_batch::{Builder, Compression};

fn batch(records: u64, base: u64) -> (Bytes, Header) {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    for i in 0..records {
        builder.append(100 + i as i64, None, Some(b"v"), &headers);
    }
    let mut bytes: BytesMut = builder.build(None).expect("no codec");
    millpond_batch::stamp(&mut bytes, base, 1);
    let header = millpond_batch::check(&bytes).expect("just built");
    (bytes.freeze(), header)
}

/// Returns a group of five two-record batches, the first two flushed.
fn five() -> Group {
    let mut group = Group::new(GroupId(1), GroupConfig::default());
    for i in 0..5 {
        let (bytes, header) = batch(2, i * 2);
        let location = Location { len: bytes.len() as u32, ..Location::default() };
        group.push(TERM, bytes, Some(&header), location, 0);
    }
    group.sync_all();
    let segment = Some(SegmentMark { base_offset: Offset(0), generation: 0, position: 8192 });
    let flushed = Flushed { index: Index(2), term: TERM, next_offset: Offset(4), segment };
    group.apply_flushed(flushed).expect("inside");
    group
}

#[test]
fn batches_take_dense_offsets_and_indexes() {
    let group = five();
    assert_eq!(
        (group.last_index, group.end_offset, group.max_timestamp),
        (Index(5), Offset(10), Some(101))
    );
    group.check();
}

#[test]
fn trim_below_the_flush_position_keeps_it() {
    let group = five();
    assert_eq!(group.trimmed(Offset(3)), Some(group.flushed));
    assert_eq!(group.trimmed(Offset(0)), None, "nothing to trim");
}

#[test]
fn trim_at_or_past_the_flush_position_starts_a_new_segment() {
    let group = five();
    let at = group.trimmed(Offset(4)).expect("later than the start");
    assert_eq!((at.index, at.next_offset, at.segment), (Index(2), Offset(4), None));
    let inside_a_batch = group.trimmed(Offset(7)).expect("later than the start");
    assert_eq!(
        (inside_a_batch.index, inside_a_batch.next_offset),
        (Index(3), Offset(6)),
        "half a batch is kept whole"
    );
}

#[test]
fn invalid_control_frames_are_rejected() {
    let mut group = five();
    let position = |index, next| Flushed {
        index: Index(index),
        term: TERM,
        next_offset: Offset(next),
        segment: None,
    };
    assert!(group.apply_flushed(position(2, 4)).is_err(), "already flushed");
    assert!(group.apply_flushed(position(6, 10)).is_err(), "past the end");
    assert!(group.apply_trim(Offset(11), position(5, 10)).is_err(), "past the end");
    assert!(
        group.apply_trim(Offset(2), position(1, 2)).is_err(),
        "the flush position moves backwards"
    );
    assert!(group.apply_trim(Offset(6), position(3, 6)).is_ok());
    group.check();
}
