//! The group and transaction coordinators that are loaded on a core.
//!
//! Each is the state machine of one partition of `__consumer_offsets` that the core leads.

use crate::internal_topic::append_records;
use millpond_coordinator::{Commit, Coordinator};
use millpond_metadata::keyed::Record;
use millpond_partition::{Partition, failure::not_owner};
use millpond_runtime::{Offset, Rt, Runtime, Term};
use millpond_wire::messages::{Code, CommitOffsetsReply, Failure};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Notify, futures::Notified};

/// Interval between leadership checks while waiting for a commit.
const COMMIT_POLL: Duration = Duration::from_millis(50);

pub(crate) type CoordinatorRef = Rc<CoordinatorHandle>;

/// A loaded coordinator and its records that are appended but not yet applied.
#[derive(Debug, Default)]
pub(crate) struct CoordinatorHandle {
    /// The groups.
    pub(crate) coordinator: RefCell<Coordinator>,
    /// The term in which this state is valid; other leaders may have written in later terms.
    term: Term,
    /// Appended records in offset order. The first task to see them committed applies them in that
    /// order.
    unapplied: RefCell<VecDeque<(Offset, Vec<Record>)>>,
    /// Ids of transactions that are being completed; `ended` is notified after each.
    ending: RefCell<BTreeSet<String>>,
    ended: Notify,
}

impl CoordinatorHandle {
    /// Wraps a coordinator that was loaded in `term`.
    #[must_use]
    pub(crate) fn new(coordinator: Coordinator, term: Term) -> Self {
        Self { coordinator: RefCell::new(coordinator), term, ..Self::default() }
    }

    /// Drops records whose keys have a newer unapplied write, so that the tombstone of an old
    /// commit cannot delete one that is in flight.
    pub(crate) fn without_superseded(&self, mut records: Vec<Record>) -> Vec<Record> {
        if !records.is_empty() {
            let unapplied = self.unapplied.borrow();
            let newer: BTreeSet<&[u8]> = unapplied
                .iter()
                .flat_map(|(_, records)| records)
                .map(|record| &*record.key)
                .collect();
            records.retain(|record| !newer.contains(&*record.key));
        }
        records
    }

    /// The leadership term in which the coordinator was loaded.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Whether this node still leads the coordinator's partition in that term.
    pub(crate) fn is_current(&self, here: &Partition) -> bool {
        here.serves().is_ok_and(|term| term == self.term)
    }

    /// Appends coordinator records as one batch without waiting; [`Self::wait_applied`] applies
    /// them.
    pub(crate) fn append(&self, here: &Partition, records: Vec<Record>) -> Result<(), Failure> {
        if records.is_empty() {
            return Ok(());
        }
        if here.serves()? != self.term {
            return Err(not_owner(None));
        }
        // The batch is durable once the high watermark passes it within the same term.
        let pending =
            append_records(here.rt().wall_ms(), here, &records, millpond_log::DiskUse::Normal)?;
        self.unapplied.borrow_mut().push_back((pending.result().base_offset, records));
        Ok(())
    }

    /// Waits until all records appended so far are committed, and applies them.
    pub(crate) async fn wait_applied(&self, here: &Partition) -> Result<(), Failure> {
        let Some(last) = self.unapplied.borrow().back().map(|(offset, _)| *offset) else {
            return Ok(());
        };
        loop {
            let waiter = Rc::new(Notify::new());
            here.wait_on(&waiter);
            let committed = here.state()?.high_watermark;
            if !self.is_current(here) {
                let message =
                    "the leader changed before the offsets were committed: the outcome is unknown";
                return Err(Failure::new(Code::MaybeDone, message, "commit again").retry_after(50));
            }
            self.apply_until(here.rt(), committed);
            if last < committed {
                return Ok(());
            }
            futures_lite::future::or(waiter.notified(), here.rt().sleep(COMMIT_POLL)).await;
        }
    }

    /// Applies the appended records below the offset `committed`.
    pub(crate) fn apply_until(&self, rt: &Runtime, committed: Offset) {
        let mut unapplied = self.unapplied.borrow_mut();
        while unapplied.front().is_some_and(|(offset, _)| *offset < committed) {
            let records = unapplied.pop_front().map(|(_, records)| records).unwrap_or_default();
            for record in records {
                if let Err(error) =
                    self.coordinator.borrow_mut().apply(&record.key, record.value.as_deref())
                {
                    rt.halt(&format!(
                        "cannot decode an offset record that was just written: {error}"
                    ));
                }
            }
        }
    }

    /// Appends a just-validated commit and waits until it is durable.
    pub(crate) async fn write_offset_commit(
        &self,
        here: &Partition,
        Commit { records, reply }: Commit,
    ) -> Result<CommitOffsetsReply, Failure> {
        self.append(here, records.clone())?;
        self.coordinator.borrow_mut().written(&records);
        self.wait_applied(here).await?;
        Ok(reply)
    }

    /// Appends pending group changes and waits until they and all earlier records are durable.
    pub(crate) async fn persist_changes(&self, here: &Partition) -> Result<(), Failure> {
        self.coordinator.borrow_mut().write_changed(|records| self.append(here, records))?;
        self.wait_applied(here).await
    }

    /// Claims the completion of a transaction. Returns false if another task has claimed it.
    pub(crate) fn begin_completion(&self, id: &str) -> bool {
        self.ending.borrow_mut().insert(id.to_owned())
    }

    /// Releases the claim, whether or not the transaction has completed.
    pub(crate) fn end_completion(&self, id: &str) {
        self.ending.borrow_mut().remove(id);
        self.ended.notify_waiters();
    }

    /// Completes at the next [`Self::end_completion`].
    pub(crate) fn completion_ended(&self) -> Notified<'_> {
        self.ended.notified()
    }
}

/// The loaded coordinators, by partition of `__consumer_offsets`.
#[derive(Default)]
pub struct Coordinators {
    loaded: RefCell<BTreeMap<u32, CoordinatorRef>>,
    /// Set while a coordinator's view of the topics may be older than the catalog.
    topics_changed: Cell<bool>,
    /// The topics that have changed, if that view is otherwise current.
    changed_topics: RefCell<Vec<String>>,
    load_lock: tokio::sync::Mutex<()>,
}

impl Coordinators {
    pub(crate) fn get(&self, partition: u32) -> Option<CoordinatorRef> {
        self.loaded.borrow().get(&partition).cloned()
    }

    pub(crate) fn handles(&self) -> Vec<CoordinatorRef> {
        self.loaded.borrow().values().cloned().collect()
    }

    pub(crate) fn by_partition(&self) -> Vec<(u32, CoordinatorRef)> {
        self.loaded.borrow().iter().map(|(n, handle)| (*n, Rc::clone(handle))).collect()
    }

    /// Acquires the lock that is held while a coordinator is loaded.
    pub(crate) async fn lock_loading(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.load_lock.lock().await
    }

    /// Adds a coordinator that was loaded in `term`, replacing that of an earlier term.
    pub(crate) fn insert(
        &self,
        partition: u32,
        coordinator: Coordinator,
        term: Term,
    ) -> CoordinatorRef {
        let handle = Rc::new(CoordinatorHandle::new(coordinator, term));
        self.loaded.borrow_mut().insert(partition, Rc::clone(&handle));
        self.note_topics_changed();
        handle
    }

    /// Unloads the coordinators for which `keep` returns false.
    pub(crate) fn retain(&self, keep: impl Fn(u32, &CoordinatorHandle) -> bool) {
        self.loaded.borrow_mut().retain(|partition, handle| keep(*partition, handle));
    }

    pub(crate) fn note_topics_changed(&self) {
        self.topics_changed.set(true);
    }

    pub(crate) fn note_changed(&self, topics: &[String]) {
        self.changed_topics.borrow_mut().extend_from_slice(topics);
    }

    /// Returns and forgets the topics that were passed to [`Coordinators::note_changed`].
    pub(crate) fn take_changed(&self) -> Vec<String> {
        self.changed_topics.take()
    }

    /// Whether the coordinators need all current topics. Clears the flag.
    pub(crate) fn take_topics_changed(&self) -> bool {
        self.topics_changed.take()
    }

    /// Number of consumer groups on this core.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.loaded.borrow().values().map(|coord| coord.coordinator.borrow().groups()).sum()
    }

    /// Upper bound on the number of committed offsets of any group on this core.
    #[must_use]
    pub fn largest_group(&self) -> usize {
        self.loaded
            .borrow()
            .values()
            .map(|coord| coord.coordinator.borrow().largest())
            .max()
            .unwrap_or(0)
    }
}
