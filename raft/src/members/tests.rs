use super::*;
use proptest::{collection::vec, prelude::*};

fn sample() -> Membership {
    let mut all = Membership::first(11, [(11, NodeId(1)), (12, NodeId(2)), (13, NodeId(3))].into());
    all.conf.learners = vec![14];
    all.conf.voters_outgoing = vec![11, 15];
    all.conf.auto_leave = true;
    all
}

#[test]
fn membership_round_trips() {
    assert_eq!(Membership::decode(&sample().encode()), Ok(sample()));
}

#[test]
fn truncated_or_trailing_bytes_are_rejected() {
    let bytes = sample().encode();
    for cut in 0..bytes.len() {
        assert!(Membership::decode(&bytes[..cut]).is_err(), "{cut} bytes");
    }
    let mut longer = bytes.to_vec();
    longer.push(0);
    assert!(Membership::decode(&longer).is_err());
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_rejected_or_round_trip(junk in vec(any::<u8>(), 0..200)) {
        let mut junk = junk;
        if let Some(first) = junk.first_mut() {
            *first = VERSION;
        }
        if let Ok(read) = Membership::decode(&junk) {
            prop_assert_eq!(Membership::decode(&read.encode()), Ok(read));
        }
    }
}
