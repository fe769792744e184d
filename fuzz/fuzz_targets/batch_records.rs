//! Fuzzes the records of a batch with all five codecs: validation, bounded decompression, parsing
//! and filtering.
//!
//! The first byte selects the codec and the second the record count. The rest is the compressed
//! payload, placed after a valid header. The seeds decompress successfully, so they reach the
//! record parser.
#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use millpond_batch::{
    Builder, Compression, DecompressLimits, HEADER_BYTES, Record, Rules, Scratch, Validated,
    Validation, builder::NO_HEADERS, check, filter, records,
};

const LIMITS: DecompressLimits =
    DecompressLimits { bytes_max: 1 << 20, ratio_from: 64 << 10, ratio_max: 100 };

/// Builds a batch whose header declares `count` records and `codec`, followed by `body`.
fn batch(codec: u8, count: u8, body: &[u8]) -> Bytes {
    let mut head = Builder::new(Compression::None, 128);
    head.append(1_000, None, None, NO_HEADERS);
    let mut bytes: BytesMut = head.build(None).expect("no codec, no error");
    bytes.truncate(HEADER_BYTES);
    bytes.extend_from_slice(body);
    let len = (bytes.len() - 12) as i32;
    bytes[8..12].copy_from_slice(&len.to_be_bytes());
    bytes[22] = codec;
    bytes[23..27].copy_from_slice(&i32::from(count.max(1) - 1).to_be_bytes());
    bytes[57..61].copy_from_slice(&i32::from(count).to_be_bytes());
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.freeze()
}

fn read(batch: &Bytes) -> Option<Vec<Record>> {
    records(batch, LIMITS).ok()?.collect::<Result<_, _>>().ok()
}

/// Validates the batch as a server does when it is produced.
fn validate(batch: &[u8]) -> Option<Validated> {
    let mut scratch = Scratch::default();
    let mut validation = Validation::begin(batch, Rules::ANY, LIMITS, &mut scratch).ok()?;
    loop {
        match validation.step() {
            Ok(None) => {}
            Ok(validated) => return validated,
            Err(error) => {
                assert!(!error.to_string().is_empty());
                return None;
            }
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let [codec, count, body @ ..] = data else { return };
    let batch = batch(codec % 5, *count, body);
    check(&batch).expect("valid by construction");
    let (validated, all) = (validate(&batch), read(&batch));
    if let Some(validated) = validated {
        // An accepted batch is readable, and its header matches its records.
        let all = all.as_ref().expect("it was validated");
        assert!(all.iter().enumerate().all(|(n, record)| record.offset == n as u64));
        let mut corrected = BytesMut::from(&batch[..]);
        let header = validated.apply(&mut corrected);
        assert_eq!(check(&corrected), Ok(header));
        assert_eq!(
            Some(header.max_timestamp),
            all.iter().map(|record| record.timestamp.max(-1)).max()
        );
    }
    let Some(all) = all else { return };
    assert_eq!(all.len(), usize::from(*count));
    // Headers are validated with their record. Each takes at least two bytes of the size-limited
    // output.
    let headers: usize = all.iter().map(|r| r.headers().count()).sum();
    assert!(headers * 2 <= LIMITS.bytes_max);
    // Filtering keeps exactly the selected records, unchanged.
    let keep = |r: &Record| r.offset.is_multiple_of(2);
    let kept: Vec<Record> = all.iter().filter(|r| keep(r)).cloned().collect();
    match filter::retain(&batch, LIMITS, Some(77), keep).expect("it was read before") {
        None => assert_eq!(kept.len(), all.len()),
        Some(filtered) => {
            let filtered = filtered.freeze();
            let header = check(&filtered).expect("a filtered batch is valid");
            assert_eq!(header.delete_horizon().is_some(), kept.iter().any(Record::is_tombstone));
            let limits = DecompressLimits::bytes(LIMITS.bytes_max * 2);
            let again: Vec<Record> =
                records(&filtered, limits).expect("sound").map(|r| r.expect("sound")).collect();
            assert_eq!(again, kept);
        }
    }
});
