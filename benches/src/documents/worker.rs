//! One connection of the load generator, in a closed loop.

use super::{
    database::Connection,
    workload::{Generator, Numbers, Operation, key},
};
use crate::{args::Workload, measure};
use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use std::{ops::Range, sync::Arc, time::Instant};

/// Records per insert of the load phase.
pub(super) const BATCH_RECORDS: usize = 100;

/// The latencies of operations. A read-modify-write counts as one write.
pub(super) struct Latencies {
    pub(super) reads: Histogram<u64>,
    pub(super) writes: Histogram<u64>,
}

impl Latencies {
    pub(super) fn new() -> Self {
        Self { reads: measure::latencies(), writes: measure::latencies() }
    }
}

/// A connection and its random choices.
pub(super) struct Worker<C> {
    connection: C,
    generator: Generator,
    numbers: Arc<Numbers>,
}

impl<C: Connection> Worker<C> {
    pub(super) fn new(connection: C, seed: usize, numbers: &Arc<Numbers>) -> Self {
        let generator = Generator::new(seed as u64, numbers);
        Self { connection, generator, numbers: Arc::clone(numbers) }
    }

    /// Inserts the records with these numbers.
    pub(super) async fn load(mut self, mut numbers: Range<u64>) -> Result<()> {
        while !numbers.is_empty() {
            let batch = numbers.by_ref().take(BATCH_RECORDS);
            let records: Vec<_> = batch.map(|number| self.generator.record(number)).collect();
            self.connection.insert(&records).await?;
        }
        Ok(())
    }

    /// Runs a workload until the end of `window`. Measures the operations that end after its
    /// start, so that a stall at either edge is included.
    pub(super) async fn run(
        &mut self,
        workload: Workload,
        window: Range<Instant>,
    ) -> Result<Latencies> {
        let (mut latencies, mut began) = (Latencies::new(), Instant::now());
        while began < window.end {
            let operation = self.generator.operation(workload, &self.numbers);
            self.execute(operation).await?;
            let ended = Instant::now();
            let histogram = match operation {
                Operation::Read(_) | Operation::Scan { .. } => &mut latencies.reads,
                _ => &mut latencies.writes,
            };
            if ended >= window.start {
                measure::record(histogram, ended - began);
            }
            began = ended;
        }
        Ok(latencies)
    }

    async fn execute(&mut self, operation: Operation) -> Result<()> {
        match operation {
            Operation::Read(number) => self.read(number).await?,
            Operation::Update(number) => self.update(number).await?,
            Operation::ReadModifyWrite(number) => {
                self.read(number).await?;
                self.update(number).await?;
            }
            Operation::Insert(number) => {
                self.connection.insert(&[self.generator.record(number)]).await?;
                self.numbers.inserted(number);
            }
            Operation::Scan { from, limit } => {
                let found = self.connection.scan(&key(from), limit).await?;
                ensure!((1..=limit).contains(&found), "a scan of {limit} records returned {found}");
            }
        }
        Ok(())
    }

    async fn read(&mut self, number: u64) -> Result<()> {
        ensure!(self.connection.read(&key(number)).await? == 1, "{} is missing", key(number));
        Ok(())
    }

    async fn update(&mut self, number: u64) -> Result<()> {
        let (field, value) = (self.generator.field(), self.generator.value());
        self.connection.update(&key(number), field, &value).await
    }
}
