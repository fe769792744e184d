use super::*;

const HANDSHAKE: Handshake = Handshake {
    cluster: 0xfeed,
    from: NodeId(1),
    to: NodeId(2),
    log_dir: 3,
    disk_generation: 4,
    start: 5,
};

fn versions(oldest: u32, newest: u32) -> Versions {
    Versions { oldest, newest }
}

#[test]
fn handshake_and_reply_round_trip_and_detect_corruption() {
    let bytes = HANDSHAKE.encode(versions(2, 7));
    assert_eq!(bytes.len(), HANDSHAKE_BYTES);
    assert_eq!(Handshake::decode(&bytes), Ok((HANDSHAKE, versions(2, 7))));
    let reply = HandshakeReply::new(versions(2, 7), versions(1, 5));
    let encoded = reply.encode();
    assert_eq!(encoded.len(), HANDSHAKE_REPLY_BYTES);
    assert_eq!(HandshakeReply::decode(&encoded), Ok(reply));
    for at in 0..HANDSHAKE_BYTES {
        let mut changed = bytes.to_vec();
        changed[at] ^= 4;
        assert!(Handshake::decode(&changed).is_err(), "byte {at}");
        assert!(Handshake::decode(&bytes[..at]).is_err(), "{at} bytes");
    }
    for at in 0..HANDSHAKE_REPLY_BYTES {
        let mut changed = encoded.to_vec();
        changed[at] ^= 4;
        assert!(HandshakeReply::decode(&changed).is_err(), "byte {at}");
        assert!(HandshakeReply::decode(&encoded[..at]).is_err(), "{at} bytes");
    }
}

#[test]
fn newest_common_version_is_negotiated() {
    let agreed = |theirs, ours| HandshakeReply::new(theirs, ours).agreed(theirs);
    assert_eq!(agreed(versions(3, 3), versions(3, 3)), Ok(3));
    assert_eq!(agreed(versions(3, 4), versions(4, 6)), Ok(4));
    assert_eq!(agreed(versions(2, 9), versions(4, 6)), Ok(6));
    let error = agreed(versions(1, 2), versions(3, 4)).expect_err("nothing in common").to_string();
    assert!(
        error.contains(
            "the peer supports protocol versions 3 to 4, this node versions 1 to 2: upgrade \
             this node first"
        ),
        "{error}"
    );
    let error = agreed(versions(5, 5), versions(3, 4)).expect_err("nothing in common").to_string();
    assert!(
        error.contains(
            "the peer supports protocol versions 3 to 4, this node version 5: upgrade the peer \
             first"
        ),
        "{error}"
    );
}

#[test]
fn invalid_versions_are_rejected() {
    let other = HandshakeReply { version: Some(8), versions: versions(3, 8) };
    assert!(matches!(other.agreed(versions(3, 4)), Err(WireError::Malformed(_))));
    for (oldest, newest) in [(0, 3), (4, 3)] {
        assert!(matches!(
            Handshake::decode(&HANDSHAKE.encode(versions(oldest, newest))),
            Err(WireError::Malformed(_))
        ));
    }
}
