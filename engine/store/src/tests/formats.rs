//! Round trips and damage of the encodings.

use crate::{
    Incarnation, Progress, Time,
    entry::Entry,
    filter::{self, KeyHash},
    frame::{self, Address, Kind},
    inspect,
    levels::RunId,
    manifest::record::Record,
    table::{Table, builder::TableBuilder},
};
use millpond_runtime::{Offset, codec::Reader};
use proptest::{collection::vec, prelude::*};
use std::cmp::Reverse;

fn build_table() -> (Table, Vec<u8>) {
    let mut builder = TableBuilder::new(7, 64, Box::new(|_, _| {}));
    for n in 0..16 {
        let value = (n % 2 == 0).then_some(&b"value"[..]);
        builder.add(Entry { key: &[0, 0, 0, 1, 0, 2, n], time: Time(9), value });
    }
    let (table, chunk) = builder.finish();
    // The manifest does not store the obsolete entries.
    (Table { obsolete: None, ..table }, chunk.bytes)
}

#[test]
fn inspection_lists_entries_and_finds_damage_in_every_byte() {
    let (_, bytes) = build_table();
    let describe =
        |bytes: &[u8]| inspect::describe("000000000007.tbl", bytes, true).expect("table");
    let text = describe(&bytes);
    assert!(text.ends_with("1/2/0e at time 9: 5 bytes\n    1/2/0f at time 9: deleted\n"), "{text}");
    for position in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[position] ^= 0x10;
        assert!(describe(&damaged).contains("DAMAGED at byte"), "byte {position}");
        assert!(describe(&bytes[..position]).contains("DAMAGED at byte"), "length {position}");
    }
}

/// A change would make existing tables hide their keys.
#[test]
fn filter_bits_of_a_key_are_fixed() {
    let mut bytes = filter::empty(100);
    KeyHash::of(b"").add_to(&mut bytes);
    let bits: Vec<_> = (0..1024).filter(|bit| bytes[bit / 8] >> (bit % 8) & 1 == 1).collect();
    assert_eq!(bits, [10, 32, 150, 303, 388, 391]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn frame_round_trips_only_at_its_address(raw in vec(0..3u8, 0..500), position: u64) {
        let (address, mut bytes) = (Address { file_id: 1, position }, Vec::new());
        frame::encode(address, Kind::Data, &raw, &mut bytes);
        prop_assert_eq!(frame::decode(address, &bytes)?.raw, raw);
        let moved = Address { position: !position, ..address };
        for other in [moved, Address { file_id: 2, position }] {
            prop_assert!(frame::decode(other, &bytes).is_err());
        }
    }

    #[test]
    fn records_round_trip(owner: Vec<u8>, state: Vec<u8>, numbers: [u64; 3], id: u32) {
        let (incarnation, [a, b, c], state) = (Incarnation(id), numbers, state.into());
        let progress = Progress { applied: Offset(a), time: Time(b), horizon: Time(c), state };
        for record in [
            Record::NextIncarnation(incarnation),
            Record::SetIncarnation { incarnation, owner: owner.into(), progress },
            Record::DropIncarnation(incarnation),
            Record::AddTable(RunId::Flush(Reverse(a)), build_table().0.into()),
            Record::AddTable(RunId::Level(6), build_table().0.into()),
            Record::RemoveTable(b),
        ] {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            prop_assert_eq!(Record::decode(&mut Reader::new(&bytes))?, record);
            prop_assert!(Record::decode(&mut Reader::new(&bytes[..bytes.len() - 1])).is_err());
        }
    }
}
