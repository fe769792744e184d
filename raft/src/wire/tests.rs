use super::*;
use proptest::{collection::vec, prelude::*};

const INCARNATION: u64 = 0x0123_4567_89ab_cdef;

fn join(pieces: &[Bytes]) -> Bytes {
    pieces.concat().into()
}

fn append(group: u64, index: u64, payloads: &[usize], context: &[u8]) -> Envelope {
    let mut m = Message {
        from: 3,
        to: 4,
        term: 9,
        log_term: 8,
        index,
        commit: 5,
        commit_term: 7,
        ..Message::default()
    };
    (m.reject, m.reject_hint, m.priority) = (true, 77, -3);
    m.set_msg_type(MessageType::MsgAppend);
    m.context = Bytes::copy_from_slice(context);
    for (n, len) in payloads.iter().enumerate() {
        let mut entry = Entry {
            term: 9,
            index: index + 1 + n as u64,
            data: vec![n as u8; *len].into(),
            ..Entry::default()
        };
        entry.set_entry_type(if n % 3 == 2 {
            EntryType::EntryConfChangeV2
        } else {
            EntryType::EntryNormal
        });
        m.entries.push(entry);
    }
    Envelope { group: GroupId(group), payload: Payload::Raft(m) }
}

fn raft_message(envelope: &Envelope) -> &Message {
    let Payload::Raft(message) = &envelope.payload else {
        panic!("expected a Raft message: {envelope:?}")
    };
    message
}

fn raft_message_mut(envelope: &mut Envelope) -> &mut Message {
    let Payload::Raft(message) = &mut envelope.payload else { panic!("expected a Raft message") };
    message
}

#[test]
fn large_payloads_are_not_copied() {
    let envelope = append(1, 0, &[100_000], b"");
    let pieces = encode(INCARNATION, std::slice::from_ref(&envelope));
    assert!(
        pieces
            .iter()
            .any(|piece| piece.as_ptr() == raft_message(&envelope).entries[0].data.as_ptr())
    );
    let frame = join(&pieces);
    let back = decode(&frame).expect("a frame");
    let data = raft_message(&back.envelopes[0]).entries[0].data.as_ptr();
    assert!(frame.as_ptr_range().contains(&data), "a slice of the frame");
    // A small payload must not pin the whole frame.
    let frame = join(&encode(INCARNATION, &[envelope, append(2, 0, &[5_000], b"")]));
    let back = decode(&frame).expect("a frame");
    let is_slice = |n: usize| {
        frame.as_ptr_range().contains(&raft_message(&back.envelopes[n]).entries[0].data.as_ptr())
    };
    assert!(is_slice(0) && !is_slice(1));
}

#[test]
fn every_changed_byte_is_noticed() {
    let frame = join(&encode(
        INCARNATION,
        &[
            append(1, 3, &[10, 0], b"ctx"),
            append(2, 0, &[], b""),
            offer(7, 8, 1),
            chunk(1, 9, 4),
            request(3),
        ],
    ));
    for at in 0..frame.len() {
        let mut changed = frame.to_vec();
        changed[at] ^= 1;
        assert!(decode(&changed.into()).is_err(), "byte {at}");
    }
    for cut in 0..frame.len() {
        assert!(decode(&frame.slice(..cut)).is_err(), "{cut} bytes");
    }
}

#[test]
fn local_message_types_are_rejected() {
    for own in [
        MessageType::MsgHup,
        MessageType::MsgPropose,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
    ] {
        let mut envelope = append(1, 0, &[], b"");
        raft_message_mut(&mut envelope).set_msg_type(own);
        assert!(
            matches!(
                decode(&join(&encode(INCARNATION, &[envelope]))),
                Err(WireError::Malformed(_))
            ),
            "{own:?}"
        );
    }
}

#[test]
fn entries_must_be_consecutive() {
    let mut gap = append(1, 4, &[1, 1], b"");
    raft_message_mut(&mut gap).entries[1].index = 9;
    assert!(decode(&join(&encode(INCARNATION, &[gap]))).is_err());
    let mut behind = append(1, 4, &[1, 1], b"");
    raft_message_mut(&mut behind).index = 7;
    assert!(decode(&join(&encode(INCARNATION, &[behind]))).is_err());
}

#[test]
fn only_appends_and_read_index_messages_carry_entries() {
    let of = |kind, payloads: &[usize]| {
        let mut envelope = append(1, 4, payloads, b"");
        raft_message_mut(&mut envelope).set_msg_type(kind);
        decode(&join(&encode(INCARNATION, &[envelope])))
    };
    assert!(
        of(MessageType::MsgHeartbeat, &[]).is_ok() && of(MessageType::MsgHeartbeat, &[1]).is_err()
    );
    assert!(
        of(MessageType::MsgReadIndex, &[8]).is_ok()
            && of(MessageType::MsgReadIndexResp, &[8]).is_ok()
    );
    assert!(of(MessageType::MsgReadIndex, &[]).is_err(), "Raft would access the first entry");
    assert!(
        of(MessageType::MsgReadIndex, &[8, 8]).is_err()
            && of(MessageType::MsgReadIndex, &[65]).is_err()
    );
}

fn offer(index: u64, log_term: u64, number: u64) -> Envelope {
    let mut m = Message { from: 3, to: 4, term: 9, ..Message::default() };
    m.set_msg_type(MessageType::MsgSnapshot);
    m.mut_snapshot().data = number.to_le_bytes().to_vec().into();
    let metadata = m.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (index, log_term);
    Envelope { group: GroupId(1), payload: Payload::Raft(m) }
}

fn chunk(position: u64, len: u64, data: usize) -> Envelope {
    let data = Bytes::from(vec![7; data]);
    Envelope {
        group: GroupId(6),
        payload: Payload::Chunk(SnapshotChunk {
            from: 1,
            to: 2,
            number: 0xabcd,
            file: 3,
            position,
            len,
            data,
        }),
    }
}

fn request(bytes: u32) -> Envelope {
    Envelope {
        group: GroupId(6),
        payload: Payload::Request(SnapshotRequest {
            from: 2,
            to: 1,
            number: 0xabcd,
            file: 3,
            position: 1 << 40,
            bytes,
        }),
    }
}

#[test]
fn snapshot_messages_round_trip() {
    let end = |done| Envelope {
        group: GroupId(6),
        payload: Payload::End(SnapshotEnd { from: 2, to: 1, number: 0xabcd, done, damaged: !done }),
    };
    let all = vec![
        offer(70, 8, 0xfeed),
        request(4096),
        request(0),
        chunk(8192, 16_384, 8_192),
        chunk(0, 100, 100),
        chunk(5, 5, 0),
        end(true),
        end(false),
    ];
    let pieces = encode(INCARNATION, &all);
    let Payload::Chunk(large) = &all[3].payload else { unreachable!("the message is a chunk") };
    assert!(
        pieces.iter().any(|piece| piece.as_ptr() == large.data.as_ptr()),
        "a large chunk is not copied"
    );
    let frame = join(&pieces);
    assert_eq!(frame.len(), HEAD_BYTES + all.iter().map(Envelope::frame_bytes).sum::<usize>());
    assert_eq!(decode(&frame), Ok(Frame { incarnation: INCARNATION, envelopes: all }));
}

#[test]
fn invalid_snapshot_messages_are_rejected() {
    let refused = |envelope: Envelope| decode(&join(&encode(INCARNATION, &[envelope]))).is_err();
    assert!(
        refused(offer(0, 8, 1)) && refused(offer(1, 0, 1)) && refused(offer(u64::MAX, 8, 1)),
        "invalid last entry"
    );
    assert!(refused(offer(1, 10, 1)), "future term");
    assert!(
        refused(request(CHUNK_BYTES_MAX as u32 + 1)) && !refused(request(CHUNK_BYTES_MAX as u32))
    );
    assert!(
        refused(chunk(0, 99, 100)) && refused(chunk(u64::MAX, u64::MAX, 1)),
        "past the end of its file"
    );
    assert!(refused(chunk(0, 1 << 30, CHUNK_BYTES_MAX + 1)));
    let mut with_entries = offer(70, 8, 1);
    raft_message_mut(&mut with_entries).entries.push(Entry::default());
    assert!(refused(with_entries));
    // The declared data length is not trusted.
    let mut frame = join(&encode(INCARNATION, &[chunk(0, 100, 100)])).to_vec();
    frame[HEAD_BYTES + 84] = 99;
    assert!(decode(&framed(&frame[HEAD_BYTES..], 1)).is_err());
    frame[HEAD_BYTES + 84] = 101;
    assert!(decode(&framed(&frame[HEAD_BYTES..], 1)).is_err());
}

/// Wraps `messages` in a frame with a valid checksum.
fn framed(messages: &[u8], count: u32) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u32_le((HEAD_BYTES - 4 + messages.len()) as u32);
    frame.put_u32_le(0);
    frame.put_u32_le(count);
    frame.put_u64_le(INCARNATION);
    frame.put_slice(messages);
    let crc = crc32fast::hash(&frame[8..]);
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame.freeze()
}

proptest! {
    #[test]
    fn frames_round_trip(
        messages in vec(
            (any::<u64>(), 0..1_000_000_u64, vec(0..3000_usize, 0..6), vec(any::<u8>(), 0..40)),
            0..8,
        )
    ) {
        let all: Vec<Envelope> = messages.iter().map(|(g, i, p, c)| append(*g, *i, p, c)).collect();
        let frame = join(&encode(INCARNATION, &all));
        prop_assert_eq!(frame_len(&frame), Ok(Some(frame.len())));
        let messages_len: usize = all.iter().map(Envelope::frame_bytes).sum();
        prop_assert_eq!(frame.len(), HEAD_BYTES + messages_len);
        prop_assert_eq!(decode(&frame), Ok(Frame { incarnation: INCARNATION, envelopes: all }));
    }

    #[test]
    fn junk_is_refused(junk in vec(any::<u8>(), 0..400), count in 0..4_u32, message in 0..36_u8) {
        let mut junk = junk;
        if junk.len() > 84 {
            junk[80] = message;
            junk[82..84].copy_from_slice(&[0, 0]);
        }
        if let Ok(read) = decode(&framed(&junk, count)) {
            prop_assert_eq!(decode(&join(&encode(read.incarnation, &read.envelopes))), Ok(read));
        }
        let _ = Handshake::decode(&junk);
    }
}
