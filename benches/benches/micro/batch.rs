//! Batches: checking, decoding, building.

use bytes::{Bytes, BytesMut};
use criterion::{BatchSize, Criterion, Throughput};
use millpond_batch::{
    Builder, Compression, DecompressLimits, Rules, Scratch, Validation, builder::NO_HEADERS, check,
    header::seal, records,
};
use millpond_bench::batches::{Record, Shape};
use std::hint::black_box;

/// Returns the shape of a batch of `records` JSON events of `value_bytes` each.
pub(crate) fn shape(records: usize, value_bytes: usize) -> Shape {
    Shape { records, ..Shape::single(value_bytes) }
}

fn build(events: &[Record], compression: Compression) -> BytesMut {
    let mut builder = Builder::new(
        compression,
        128 + events.iter().map(|event| event.value.len() + 40).sum::<usize>(),
    );
    for event in events {
        builder.append(1_700_000_000_000, event.key.as_deref(), Some(&event.value), NO_HEADERS);
    }
    builder.build(None).unwrap()
}

/// Builds a batch of the given shape.
pub(crate) fn batch(shape: &Shape, compression: Compression) -> BytesMut {
    build(&shape.batch(1), compression)
}

pub(crate) fn benches(c: &mut Criterion) {
    let mut group = c.benchmark_group("crc");
    for bytes in [1 << 10, 16 << 10, 256 << 10] {
        let mut whole = batch(&shape(1, bytes), Compression::None);
        group.throughput(Throughput::Bytes(whole.len() as u64));
        group.bench_function(format!("seal, {} KiB", bytes >> 10), |b| {
            b.iter(|| seal(black_box(&mut whole)))
        });
        group.bench_function(format!("check, {} KiB", bytes >> 10), |b| {
            b.iter(|| check(black_box(&whole)).unwrap())
        });
    }
    group.finish();

    let mut group = c.benchmark_group("batch");
    let shape = shape(16, 1000);
    let events = shape.batch(1);
    group.throughput(Throughput::Elements(16));
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
        let whole: Bytes = build(&events, compression).freeze();
        group.bench_function(format!("decode 16 × 1,000 B, {compression}"), |b| {
            b.iter(|| {
                let all = records(black_box(&whole), DecompressLimits::default()).unwrap();
                all.map(|record| record.unwrap().value.map_or(0, |value| value.len()))
                    .sum::<usize>()
            });
        });
        group.bench_function(format!("build 16 × 1,000 B, {compression}"), |b| {
            b.iter_batched(
                || (),
                |()| build(black_box(&events), compression),
                BatchSize::SmallInput,
            );
        });
    }
    group.finish();
    validation(c);
}

/// Measures the validation of a produced batch, with the checksum only as a baseline.
fn validation(c: &mut Criterion) {
    let mut group = c.benchmark_group("validate");
    for (records, value_bytes) in [(1, 1000), (16, 1000), (160, 100), (1000, 1000)] {
        let events = shape(records, value_bytes).batch(1);
        let plain = build(&events, Compression::None);
        group.throughput(Throughput::Bytes(plain.len() as u64));
        group.bench_function(format!("{records} × {value_bytes} B, checksum alone"), |b| {
            b.iter(|| check(black_box(&plain)).unwrap())
        });
        for compression in [
            Compression::None,
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ] {
            let batch = build(&events, compression);
            let mut scratch = Scratch::default();
            group.bench_function(format!("{records} × {value_bytes} B, {compression}"), |b| {
                b.iter(|| validate(black_box(&batch), &mut scratch))
            });
        }
    }
    group.finish();
}

fn validate(batch: &[u8], scratch: &mut Scratch) {
    let mut validation =
        Validation::begin(batch, Rules::ANY, DecompressLimits::default(), scratch).unwrap();
    while validation.step().unwrap().is_none() {}
}
