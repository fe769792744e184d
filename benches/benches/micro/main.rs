//! Microbenchmarks of the hot path: `cargo bench -p millpond-bench`, filtered with e.g. `-- crc`.
//!
//! Disk benchmarks run on a real core (io_uring, O_DIRECT) in the target directory, so their
//! results depend on that disk; compare them with `millpond bench limit`.

#![expect(clippy::unwrap_used, reason = "a benchmark may panic: the message gives the location")]

mod batch;
mod log;
mod mesh;

criterion::criterion_group!(benches, batch::benches, log::benches, mesh::benches);
criterion::criterion_main!(benches);
