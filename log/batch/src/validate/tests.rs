use super::*;
use crate::{
    Builder, Producer, RecordError, RecordFault, builder::NO_HEADERS, check, header::seal, records,
    varint,
};
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];
const NOW: i64 = 1_700_000_000_000;

type Headers = Vec<(Vec<u8>, Option<Vec<u8>>)>;
type Row = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Headers);

fn build(codec: Compression, rows: &[Row]) -> BytesMut {
    let mut builder = Builder::new(codec, 1024);
    for (timestamp, key, value, headers) in rows {
        builder.append(*timestamp, key.as_deref(), value.as_deref(), headers);
    }
    builder.build(None).expect("codecs do not fail")
}

fn rows(times: &[i64]) -> Vec<Row> {
    times
        .iter()
        .map(|time| (*time, Some(b"key".to_vec()), Some(b"value".to_vec()), Vec::new()))
        .collect()
}

/// Runs a validation to completion and returns the number of steps with the result.
fn steps(
    batch: &[u8],
    rules: Rules,
    limits: DecompressLimits,
) -> (usize, Result<Validated, BatchError>) {
    let mut scratch = Scratch::default();
    let mut validation = match Validation::begin(batch, rules, limits, &mut scratch) {
        Ok(validation) => validation,
        Err(error) => return (0, Err(error)),
    };
    for n in 1.. {
        match validation.step() {
            Ok(None) => {}
            Ok(Some(validated)) => return (n, Ok(validated)),
            Err(error) => return (n, Err(error)),
        }
    }
    unreachable!("validation terminates")
}

fn validate(batch: &[u8], rules: Rules) -> Result<Validated, BatchError> {
    steps(batch, rules, DecompressLimits::default()).1
}

/// Overwrites a header field and recomputes the checksum.
fn patch_header(mut batch: BytesMut, at: usize, field: &[u8]) -> BytesMut {
    batch[at..at + field.len()].copy_from_slice(field);
    seal(&mut batch);
    batch
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => prop::collection::vec(any::<u8>(), 0..40),
        4 => prop::collection::vec(Just(7_u8), 0..2000),
        1 => (0..300_000_usize).prop_map(|len| vec![9; len])
    ]
}

fn row() -> impl Strategy<Value = Row> {
    let headers = prop::collection::vec((bytes(), prop::option::of(bytes())), 0..3);
    (0..4_000_000_000_000_i64, prop::option::of(bytes()), prop::option::of(bytes()), headers)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// The max timestamp is recomputed from the records, whatever the header claims.
    #[test]
    fn the_largest_timestamp_is_computed(
        all in prop::collection::vec(row(), 1..30),
        codec in 0..5_usize,
        claimed in any::<i64>(),
    ) {
        let mut batch = patch_header(build(CODECS[codec], &all), 35, &claimed.to_be_bytes());
        let header = validate(&batch, Rules::ANY).expect("a sound batch").apply(&mut batch);
        prop_assert_eq!(header.max_timestamp, all.iter().map(|row| row.0).max().expect("rows"));
        prop_assert_eq!(check(&batch), Ok(header));
    }

    /// A batch is accepted exactly if it can be read to its end and has no offset gaps.
    #[test]
    fn validation_agrees_with_the_reader(
        all in prop::collection::vec(row(), 1..6),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3),
        codec in 0..5_usize,
    ) {
        let mut batch = build(CODECS[codec], &all);
        for (at, flip) in flips {
            let at = HEADER_BYTES + at.index(batch.len() - HEADER_BYTES);
            batch[at] ^= flip;
        }
        seal(&mut batch);
        let batch = batch.freeze();
        let read: Option<Vec<_>> = records(&batch, DecompressLimits::default())
            .ok()
            .and_then(|all| all.collect::<Result<_, _>>().ok());
        let is_whole = read
            .as_ref()
            .is_some_and(|all| all.iter().enumerate().all(|(n, record)| record.offset == n as u64));
        let validated = validate(&batch, Rules::ANY);
        if let Ok(validated) = &validated {
            let newest = read.iter().flatten().map(|record| record.timestamp).max();
            prop_assert_eq!(Some(validated.corrected.max_timestamp), newest.map(|newest| newest.max(-1)));
        }
        let is_timeless =
            matches!(validated, Err(BatchError::Field { field: "baseTimestamp", .. }));
        prop_assert_eq!(validated.is_ok() || is_timeless, is_whole, "{:?}", validated);
    }

    #[test]
    fn random_records_are_refused_or_read(
        body in prop::collection::vec(any::<u8>(), 0..200),
        count in 1..5_u32,
        codec in 0..5_u16,
    ) {
        let mut batch = build(Compression::None, &rows(&[NOW]));
        batch.truncate(HEADER_BYTES);
        batch.extend_from_slice(&body);
        let len = (batch.len() - 12) as i32;
        batch[8..12].copy_from_slice(&len.to_be_bytes());
        batch[21..23].copy_from_slice(&codec.to_be_bytes());
        batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        let batch = patch_header(batch, 57, &count.to_be_bytes()).freeze();
        if validate(&batch, Rules::ANY).is_ok() {
            prop_assert_eq!(
                records(&batch, DecompressLimits::default())
                    .expect("sound")
                    .filter(Result::is_ok)
                    .count(),
                count as usize
            );
        }
    }
}

/// Some clients, such as Sarama 1.43, omit the max timestamp.
#[test]
fn a_missing_largest_timestamp_is_filled_in() {
    for codec in CODECS {
        let mut batch = patch_header(
            build(codec, &rows(&[NOW, NOW + 2, NOW + 1])),
            35,
            &(-1_i64).to_be_bytes(),
        );
        let header = validate(&batch, Rules::ANY).expect("a sound batch").apply(&mut batch);
        assert_eq!((header.max_timestamp, check(&batch)), (NOW + 2, Ok(header)), "{codec}");
    }
}

#[test]
fn valid_batch_is_unchanged() {
    let mut batch = build(Compression::Zstd, &rows(&[NOW]));
    let before = batch.clone();
    validate(&batch, Rules::ANY).expect("a sound batch").apply(&mut batch);
    assert_eq!(batch, before);
}

/// A producer must not set LogAppendTime on a topic where the server assigns timestamps.
#[test]
fn topic_determines_the_timestamp_type() {
    let mut batch =
        patch_header(build(Compression::None, &rows(&[NOW, NOW + 5])), 21, &0x08_u16.to_be_bytes());
    assert_eq!(
        validate(&batch, Rules { append_time: true, ..Rules::ANY }),
        Err(BatchError::AppendTime)
    );
    let header = validate(&batch, Rules::ANY).expect("as Kafka does").apply(&mut batch);
    assert_eq!((header.timestamp_type(), header.max_timestamp), (TimestampType::Create, NOW + 5));
}

/// Only compaction may set the delete horizon; the other bits are unused.
#[test]
fn reserved_attributes_are_cleared() {
    let mut batch = patch_header(build(Compression::Lz4, &rows(&[NOW])), 21, &[0x81, 0xc3]);
    let header = validate(&batch, Rules::ANY).expect("a sound batch").apply(&mut batch);
    assert_eq!((header.attributes, header.delete_horizon(), check(&batch)), (3, None, Ok(header)));
}

#[test]
fn invalid_producer_headers_are_rejected() {
    let batch = || build(Compression::None, &rows(&[NOW, NOW]));
    let refused = |at, field: &[u8]| {
        validate(&patch_header(batch(), at, field), Rules::ANY).expect_err("refused")
    };
    assert_eq!(
        refused(0, &7_i64.to_be_bytes()),
        BatchError::Field { field: "baseOffset", value: 7 }
    );
    assert_eq!(refused(21, &0x20_u16.to_be_bytes()), BatchError::Control);
    assert_eq!(
        refused(21, &0x10_u16.to_be_bytes()),
        BatchError::Field { field: "producerId", value: -1 }
    );
    assert_eq!(refused(21, &0x07_u16.to_be_bytes()), BatchError::Codec(7));
    assert_eq!(refused(23, &5_i32.to_be_bytes()), BatchError::Count { count: 2, offsets: 6 });
    assert_eq!(refused(57, &1_i32.to_be_bytes()), BatchError::Count { count: 1, offsets: 2 });
    assert_eq!(
        refused(43, &9_i64.to_be_bytes()),
        BatchError::Field { field: "producerEpoch", value: -1 }
    );
    let mut damaged = batch();
    damaged[70] ^= 1;
    assert!(matches!(validate(&damaged, Rules::ANY), Err(BatchError::Crc { .. })));
    assert!(matches!(validate(&batch()[..70], Rules::ANY), Err(BatchError::Length { .. })));
    let mut builder = Builder::new(Compression::None, 100);
    builder.append(NOW, None, None, NO_HEADERS);
    let without_sequence =
        builder.build(Some(Producer { id: 1, epoch: 0, base_sequence: -1 })).expect("built");
    assert_eq!(
        validate(&without_sequence, Rules::ANY),
        Err(BatchError::Field { field: "baseSequence", value: -1 })
    );
}

/// A batch whose records have no timestamps must have no base timestamp.
#[test]
fn a_base_timestamp_without_timestamps_is_refused() {
    let batch = build(Compression::None, &rows(&[-1]));
    assert_eq!(
        validate(&batch, Rules::ANY).map(|validated| validated.corrected.max_timestamp),
        Ok(-1)
    );
    let mut builder = Builder::new(Compression::None, 100);
    builder.append(NOW, None, None, NO_HEADERS);
    let mut batch = builder.build(None).expect("built");
    // Set the timestamp delta of the only record so that its timestamp is -1.
    batch.truncate(HEADER_BYTES);
    let mut record = vec![0];
    varint::put(&mut record, -1 - NOW);
    record.extend([0, 1, 1, 0]);
    varint::put(&mut batch, record.len() as i64);
    batch.extend_from_slice(&record);
    let len = (batch.len() - 12) as i32;
    let batch = patch_header(batch, 8, &len.to_be_bytes());
    assert_eq!(
        validate(&batch, Rules::ANY),
        Err(BatchError::Field { field: "baseTimestamp", value: NOW })
    );
}

#[test]
fn offsets_of_records_have_no_holes() {
    let mut batch = build(Compression::None, &rows(&[NOW, NOW]));
    // The second record: its length, its attributes, its timestamp delta, and its offset delta.
    let second = HEADER_BYTES + (batch.len() - HEADER_BYTES) / 2;
    assert_eq!(batch[second + 3], 2);
    batch[second + 3] = 4;
    seal(&mut batch);
    let error = Box::new(BatchError::Field { field: "offsetDelta", value: 2 });
    assert_eq!(validate(&batch, Rules::ANY), Err(BatchError::Record { index: 1, error }));
}

#[test]
fn compacted_topics_need_keys() {
    let rules = Rules { needs_keys: true, ..Rules::ANY };
    for codec in CODECS {
        let mut all = rows(&[NOW; 30]);
        validate(&build(codec, &all), rules).expect("every record has a key");
        all[2].1 = None;
        all[20..].iter_mut().for_each(|row| row.1 = None);
        let Err(BatchError::Records { count, first }) = validate(&build(codec, &all), rules) else {
            panic!("accepted")
        };
        assert_eq!(
            (count, first.len(), first[0]),
            (11, 10, RecordError { index: 2, fault: RecordFault::NoKey })
        );
        validate(&build(codec, &all), Rules::ANY).expect("other topics do not");
    }
}

#[test]
fn timestamps_out_of_range_are_refused() {
    let (min, max) = (NOW - 1_000, NOW + 500);
    let rules = Rules { timestamp_min: min, timestamp_max: max, ..Rules::ANY };
    validate(&build(Compression::None, &rows(&[NOW - 1_000, NOW + 500, -1])), rules)
        .expect("-1 stands for none");
    let refused = validate(&build(Compression::None, &rows(&[NOW - 1_001, NOW, NOW + 501])), rules);
    let fault = |found| RecordFault::Timestamp { found, min, max };
    let first = vec![
        RecordError { index: 0, fault: fault(NOW - 1_001) },
        RecordError { index: 2, fault: fault(NOW + 501) },
    ];
    assert_eq!(refused, Err(BatchError::Records { count: 2, first }));
}

/// A decompression bomb is rejected after no more work than the limit allows.
#[test]
fn bombs_are_refused() {
    let bomb: Vec<Row> = vec![(NOW, None, Some(vec![0; 32 << 20]), Vec::new())];
    let limits = DecompressLimits { bytes_max: 8 << 20, ratio_from: 1 << 20, ratio_max: 10 };
    for codec in &CODECS[1..] {
        let batch = build(*codec, &bomb);
        let limit = limits.ceiling(batch.len() - HEADER_BYTES);
        let (steps, refused) = steps(&batch, Rules::ANY, limits);
        assert_eq!(refused, Err(BatchError::TooLarge { limit }), "{codec}");
        assert!(steps <= limit / STEP_BYTES + 2, "{codec}: {steps} steps");
    }
}

/// No step does more than a bounded part of the work.
#[test]
fn large_batches_take_many_steps() {
    let small: Vec<Row> = vec![(NOW, None, None, Vec::new()); 100_000];
    let large: Vec<Row> = vec![(NOW, None, Some(vec![5; 4 << 20]), Vec::new())];
    for codec in CODECS {
        let (steps_small, validated) =
            steps(&build(codec, &small), Rules::ANY, DecompressLimits::default());
        assert!(validated.is_ok() && steps_small > 4, "{codec}: {steps_small} steps");
        let (steps_large, validated) =
            steps(&build(codec, &large), Rules::ANY, DecompressLimits::default());
        assert!(
            validated.is_ok() && steps_large > if codec == Compression::None { 3 } else { 30 },
            "{codec}: {steps_large} steps"
        );
    }
    let many_headers: Vec<Row> = vec![(NOW, None, None, vec![Default::default(); 200_000])];
    let (steps, validated) =
        steps(&build(Compression::None, &many_headers), Rules::ANY, DecompressLimits::default());
    assert!(validated.is_ok() && steps > 4, "{steps} steps");
}

/// The window size of the highest zstd levels is accepted if the output is small.
#[test]
fn large_windows_of_zstd_are_read() {
    let plain = build(Compression::None, &[(NOW, None, Some(vec![3; 300_000]), Vec::new())]);
    let pack = |frames: usize| {
        let mut packed = Vec::new();
        let body = &plain[HEADER_BYTES..];
        for piece in body.chunks(body.len().div_ceil(frames)) {
            let mut encoder =
                zstd::stream::write::Encoder::new(&mut packed, 3).expect("an encoder");
            encoder.window_log(27).expect("a window");
            std::io::Write::write_all(&mut encoder, piece).expect("packed");
            encoder.finish().expect("packed");
        }
        let mut batch = BytesMut::from(&plain[..HEADER_BYTES]);
        batch.extend_from_slice(&packed);
        let len = (batch.len() - 12) as i32;
        batch[8..12].copy_from_slice(&len.to_be_bytes());
        patch_header(batch, 21, &4_u16.to_be_bytes())
    };
    validate(&pack(1), Rules::ANY).expect("one frame");
    validate(&pack(3), Rules::ANY).expect("several frames");
}

#[test]
fn scratch_is_reusable() {
    let mut scratch = Scratch::default();
    for codec in CODECS.into_iter().cycle().take(20) {
        let batch = Bytes::from(build(codec, &rows(&[NOW, NOW + 1])));
        let mut validation =
            Validation::begin(&batch, Rules::ANY, DecompressLimits::default(), &mut scratch)
                .expect("a batch");
        // Abandon the validation before it finishes.
        validation.step().expect("sound");
        drop(validation);
        scratch.shrink();
    }
}
