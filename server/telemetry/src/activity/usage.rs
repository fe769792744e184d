//! The number and the duration of the commands on a collection.

use std::ops::AddAssign;

/// Buckets of a histogram. The last one starts at 4.2 seconds.
const BUCKETS: usize = 24;

/// A kind of command, as MongoDB's statistics distinguish them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// `find`.
    Query,
    /// `getMore`.
    GetMore,
    /// `insert`.
    Insert,
    /// `update`.
    Update,
    /// `delete`.
    Delete,
    /// Any other command.
    Command,
}

impl Class {
    /// All classes, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::Query, Self::GetMore, Self::Insert, Self::Update, Self::Delete, Self::Command];
}

/// A number of commands and their total duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number.
    pub count: u64,
    /// The duration, in microseconds.
    pub time_us: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.count += other.count;
        self.time_us += other.time_us;
    }
}

/// A histogram of durations, with a bucket for each power of two.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    /// All commands.
    pub total: Tally,
    buckets: [u64; BUCKETS],
}

impl Latencies {
    /// Adds one command.
    pub fn record(&mut self, time_us: u64) {
        self.total += Tally { count: 1, time_us };
        self.buckets[((u64::BITS - time_us.leading_zeros()) as usize).min(BUCKETS - 1)] += 1;
    }

    /// Returns the lower bound in microseconds and the count of each bucket that is not empty.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let all = self.buckets.iter().enumerate();
        all.map(|(bits, count)| (1 << bits >> 1, *count)).filter(|(_, count)| *count > 0)
    }

    fn add(&mut self, other: &Self) {
        self.total += other.total;
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
    }
}

/// The successful commands on one collection.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The commands of each [`Class`].
    pub classes: [Tally; Class::ALL.len()],
    /// Commands that read documents.
    pub reads: Latencies,
    /// Commands that write documents.
    pub writes: Latencies,
    /// The other commands.
    pub commands: Latencies,
}

impl Usage {
    /// Adds the usage on another core.
    pub fn add(&mut self, other: &Self) {
        self.classes.iter_mut().zip(other.classes).for_each(|(sum, tally)| *sum += tally);
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
        self.commands.add(&other.commands);
    }
}
