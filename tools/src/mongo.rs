//! The migration from MongoDB, and the way back.
//!
//! One loop takes turns: it brings the collections of the target in line with the source, copies or
//! verifies some pages, and applies changes. The change stream supplies only keys, whose documents are
//! read again. No read is older than the stream's position, and none overlaps a write of another step.
//! So every difference between the two sides has an event ahead, or lies in a page that is not copied.
//!
//! - [`server`]: either side, through MongoDB's driver
//! - [`shape`]: options and indexes
//! - [`documents`]: pages and keys
//! - [`changes`]: the change stream
//! - [`session`]: the loop; [`checkpoint`]: what it saves; [`cutover`]: its end
//! - [`check`], [`users`]

mod changes;
mod check;
mod checkpoint;
mod cutover;
mod documents;
mod server;
mod session;
mod shape;
mod users;

use crate::{
    error::{Error, Result},
    runner::{Findings, Kind, Runner},
};
use checkpoint::Checkpoint;
use millpond_migration::{Job, Migration, Phase};
use server::{Direction, Server, Sides};
use session::Session;
use std::cell::Cell;

pub(crate) struct Mongo {
    mongodb: Server,
    millpond: Server,
    /// The hosts of MongoDB, as a connection string.
    address: String,
    direction: Direction,
    /// The name of the migration from MongoDB to Millpond.
    forward_name: String,
    restarts: Cell<bool>,
}

impl Mongo {
    pub(crate) async fn new(
        job: &Job,
        uri: &str,
        is_reverse: bool,
        restarts: bool,
    ) -> Result<Self> {
        let direction = if is_reverse { Direction::Reverse } else { Direction::Forward };
        let (mongodb, address) = Server::mongodb(uri).await?;
        let (millpond, forward_name) = (Server::millpond(&job.cluster).await?, job.name.clone());
        Ok(Self { mongodb, millpond, address, direction, forward_name, restarts: restarts.into() })
    }

    fn sides<'a>(&'a self, runner: &'a Runner) -> Sides<'a> {
        let (source, target) = match self.direction {
            Direction::Forward => (&self.mongodb, &self.millpond),
            Direction::Reverse => (&self.millpond, &self.mongodb),
        };
        Sides { source, target, direction: self.direction, runner }
    }

    fn reverse_name(&self) -> String {
        format!("{}-reverse", self.forward_name)
    }

    /// Returns the checkpoint with which the way back begins: the state at the cut-over.
    async fn reversed(&self, runner: &Runner) -> Result<Checkpoint> {
        let name = &self.forward_name;
        let is_done = |it: &Migration| it.status.phase == Phase::Done && it.source == self.address;
        let forward = runner.record_of(name).await?.filter(is_done);
        let found = forward.zip(runner.load_of::<Checkpoint>(name).await?);
        let (forward, checkpoint) = found.ok_or_else(|| {
            let message = format!("no migration {name} from {} has cut over", self.address);
            Error::fatal(message, "give the --name and the address of one that has")
        })?;
        Ok(checkpoint.reversed(forward.selection))
    }
}

impl Kind for Mongo {
    fn describe(&self, job: &Job) -> Migration {
        let is_reverse = self.direction == Direction::Reverse;
        let name = if is_reverse { self.reverse_name() } else { job.name.clone() };
        let (source, selection) = (self.address.clone(), job.selection.clone());
        Migration { name, source, is_reverse, selection, ..Migration::default() }
    }

    async fn check(&self, runner: &Runner) -> Result<Findings> {
        if self.direction == Direction::Forward {
            return check::check(self.sides(runner)).await;
        }
        let summary = format!("{} collections", self.reversed(runner).await?.collections.len());
        let errors = Vec::from_iter(check::check_way_back(&self.mongodb).await?);
        Ok(Findings { summary, errors, ..Findings::default() })
    }

    async fn run(&self, runner: &Runner) -> Result {
        let mut checkpoint = match (runner.load().await?, self.direction) {
            (Some(checkpoint), Direction::Forward) => {
                self.millpond.await_late_writes().await;
                checkpoint
            }
            (Some(checkpoint), Direction::Reverse) => checkpoint,
            // The way back of an earlier move says nothing about this one.
            (None, Direction::Forward) => {
                runner.forget(&self.reverse_name()).await.map(|()| Checkpoint::default())?
            }
            (None, Direction::Reverse) => self.reversed(runner).await?,
        };
        if self.restarts.get() {
            checkpoint.restart();
            runner.save(&checkpoint).await?;
            self.restarts.set(false);
        }
        let mut session = Session::open(self.sides(runner), checkpoint).await?;
        cutover::follow_until_cutover(&mut session).await?;
        if self.direction == Direction::Reverse {
            // Its record would go on sending clients to Millpond.
            runner.forget(&self.forward_name).await?;
        }
        Ok(())
    }
}
