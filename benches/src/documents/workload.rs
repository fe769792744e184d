//! The records and operations of YCSB's core workloads (Cooper et al., SoCC 2010). No I/O.

use crate::args::Workload;
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

/// The fields of a record beside its key.
pub(super) const FIELDS: [&str; 10] = [
    "field0", "field1", "field2", "field3", "field4", "field5", "field6", "field7", "field8",
    "field9",
];
const VALUE_BYTES: usize = 100;
const KEY_BYTES: usize = 24;
/// Size of the key, the field names and the values of a record.
pub(crate) const RECORD_BYTES: usize = KEY_BYTES + FIELDS.len() * (FIELDS[0].len() + VALUE_BYTES);
const SCAN_RECORDS_MAX: usize = 100;
/// The exponent of the Zipfian distribution.
const THETA: f64 = 0.99;
/// As in YCSB, ranks are drawn from this many and hashed to records, so that the share of the most
/// popular record does not depend on the number of records.
const RANKS: u64 = 10_000_000_000;

/// Returns the mix of a workload in words.
pub(super) fn describe(workload: Workload) -> &'static str {
    match workload {
        Workload::A => "A: 50 % reads, 50 % updates",
        Workload::B => "B: 95 % reads, 5 % updates",
        Workload::C => "C: only reads",
        Workload::D => "D: 95 % reads of the latest, 5 % inserts",
        Workload::E => "E: 95 % scans of 1 to 100, 5 % inserts",
        Workload::F => "F: 50 % reads, 50 % read-modify-writes",
    }
}

/// Returns the key of a record. The order of keys is unrelated to that of the numbers.
pub(super) fn key(number: u64) -> String {
    format!("user{:020}", scramble(number))
}

/// The finalizer of SplitMix64, which has no collisions.
fn scramble(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

/// A key and a value for each of [`FIELDS`]. Values need no escaping in JSON.
pub(super) struct Record {
    pub(super) key: String,
    pub(super) values: [String; FIELDS.len()],
}

/// An operation, with the number of its record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Read(u64),
    Update(u64),
    ReadModifyWrite(u64),
    Insert(u64),
    Scan { from: u64, limit: usize },
}

/// The numbers of the records, shared by all connections.
pub(super) struct Numbers {
    loaded: u64,
    inserts: Mutex<Inserts>,
}

struct Inserts {
    next: u64,
    in_flight: BTreeSet<u64>,
}

impl Numbers {
    /// Starts with the records below `loaded`, which is at least 1.
    pub(super) fn new(loaded: u64) -> Self {
        Self { loaded, inserts: Mutex::new(Inserts { next: loaded, in_flight: BTreeSet::new() }) }
    }

    /// Records the acknowledgement of an [`Operation::Insert`].
    pub(super) fn inserted(&self, number: u64) {
        self.inserts().in_flight.remove(&number);
    }

    fn begin_insert(&self) -> u64 {
        let mut inserts = self.inserts();
        let number = inserts.next;
        inserts.next += 1;
        inserts.in_flight.insert(number);
        number
    }

    /// Returns the highest number up to which all records exist.
    fn latest(&self) -> u64 {
        let inserts = self.inserts();
        inserts.in_flight.first().unwrap_or(&inserts.next) - 1
    }

    fn inserts(&self) -> MutexGuard<'_, Inserts> {
        self.inserts.lock().expect("no code panics while it holds this lock")
    }
}

/// The random choices of one connection.
pub(super) struct Generator {
    rng: SmallRng,
    popularity: Zipfian,
    age: Zipfian,
}

impl Generator {
    pub(super) fn new(seed: u64, numbers: &Numbers) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { rng, popularity: Zipfian::new(RANKS), age: Zipfian::new(numbers.loaded) }
    }

    pub(super) fn operation(&mut self, workload: Workload, numbers: &Numbers) -> Operation {
        let popular = scramble(self.popularity.rank(self.rng.random())) % numbers.loaded;
        match (workload, self.rng.random_range(0..100)) {
            (Workload::A, ..50) | (Workload::B, ..5) => Operation::Update(popular),
            (Workload::F, ..50) => Operation::ReadModifyWrite(popular),
            (Workload::D | Workload::E, ..5) => Operation::Insert(numbers.begin_insert()),
            (Workload::D, _) => {
                Operation::Read(numbers.latest() - self.age.rank(self.rng.random()))
            }
            (Workload::E, _) => Operation::Scan {
                from: popular,
                limit: self.rng.random_range(1..=SCAN_RECORDS_MAX),
            },
            _ => Operation::Read(popular),
        }
    }

    pub(super) fn record(&mut self, number: u64) -> Record {
        Record { key: key(number), values: std::array::from_fn(|_| self.value()) }
    }

    pub(super) fn field(&mut self) -> &'static str {
        FIELDS[self.rng.random_range(0..FIELDS.len())]
    }

    pub(super) fn value(&mut self) -> String {
        const LETTERS: &[u8; 64] =
            b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let mut bytes = [0_u8; VALUE_BYTES];
        self.rng.fill(&mut bytes[..]);
        bytes.iter().map(|byte| char::from(LETTERS[usize::from(byte % 64)])).collect()
    }
}

/// Zipfian ranks in constant time (Gray et al., SIGMOD 1994).
struct Zipfian {
    ranks: u64,
    zeta: f64,
    eta: f64,
}

impl Zipfian {
    fn new(ranks: u64) -> Self {
        let eta = (1.0 - (2.0 / ranks as f64).powf(1.0 - THETA)) / (1.0 - zeta(2) / zeta(ranks));
        Self { ranks, zeta: zeta(ranks), eta }
    }

    /// Maps a uniform number below 1 to a rank, from 0.
    fn rank(&self, uniform: f64) -> u64 {
        let weight = uniform * self.zeta;
        if weight < 1.0 + 0.5_f64.powf(THETA) {
            return weight as u64;
        }
        let share = (self.eta * (uniform - 1.0) + 1.0).powf(1.0 / (1.0 - THETA));
        ((self.ranks as f64 * share) as u64).min(self.ranks - 1)
    }
}

/// Returns the total weight of `ranks` ranks: the first ones summed, the others integrated.
fn zeta(ranks: u64) -> f64 {
    let summed = ranks.min(1_000);
    let integral = |rank: u64| (rank as f64 + 0.5).powf(1.0 - THETA) / (1.0 - THETA);
    let first: f64 = (1..=summed).map(|rank| (rank as f64).powf(-THETA)).sum();
    first + (integral(ranks) - integral(summed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_have_zipfian_shares() {
        assert!((zeta(RANKS) - 26.469).abs() < 0.001);
        let zipfian = Zipfian::new(100_000);
        for top in [1, 2, 100, 10_000, 100_000] {
            let hits = (0..1_000).filter(|n| zipfian.rank(f64::from(*n) / 1e3) < top).count();
            assert!((hits as f64 / 1e3 - zeta(top) / zeta(100_000)).abs() < 0.02, "{top}: {hits}");
        }
    }

    #[test]
    fn workloads_have_their_share_of_writes_and_read_only_existing_records() {
        use Workload::{A, B, C, D, E, F};
        for (workload, expected) in [(A, 5_000), (B, 500), (C, 0), (D, 500), (E, 500), (F, 5_000)] {
            let numbers = Numbers::new(10);
            let (mut generator, mut writes) = (Generator::new(1, &numbers), 0_u32);
            for _ in 0..10_000 {
                match generator.operation(workload, &numbers) {
                    Operation::Read(from) | Operation::Scan { from, .. } => assert!(from < 10),
                    _ => writes += 1,
                }
            }
            assert!(writes.abs_diff(expected) <= expected / 8, "{workload:?}: {writes}");
        }
    }

    #[test]
    fn latest_record_waits_for_earlier_inserts() {
        let numbers = Numbers::new(10);
        let (first, second) = (numbers.begin_insert(), numbers.begin_insert());
        numbers.inserted(second);
        assert_eq!(numbers.latest(), 9);
        numbers.inserted(first);
        assert_eq!(numbers.latest(), 11);
    }
}
