//! History of the results that clients observed.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// Topic that the clients produce to.
pub(crate) const TOPIC: &str = "records";

/// A committed offset, modelled as a monotonic register.
#[derive(Clone, Copy, Default)]
pub(crate) struct Register {
    /// Highest offset sent in a commit.
    pub(crate) sent: u64,
    /// Highest offset whose commit was acknowledged.
    pub(crate) acked: u64,
    /// Highest offset that any client has read.
    pub(crate) read: u64,
}

impl Register {
    /// Records that a commit is about to be sent.
    pub(crate) fn record_sent(&mut self, position: u64) {
        self.sent = self.sent.max(position);
    }

    /// Records an acknowledged commit.
    pub(crate) fn record_acked(&mut self, position: u64) {
        self.acked = self.acked.max(position);
    }

    /// Checks and records a read that started when the register was in state `before`.
    pub(crate) fn check_read(&mut self, found: u64, before: Self, label: &str) {
        let least = before.acked.max(before.read);
        assert!(
            found >= least,
            "{label}: read committed offset {found}, but {least} was acknowledged or read earlier"
        );
        assert!(
            found <= self.sent,
            "{label}: read committed offset {found}, but the highest sent is {}",
            self.sent
        );
        self.read = self.read.max(found);
    }
}

pub(crate) struct History {
    pub(crate) servers: Vec<SocketAddr>,
    /// Partition, offset, value.
    pub(crate) acked: RefCell<Vec<(u32, u64, u64)>>,
    /// Partition and value of the records that a producer takes for stored, without an offset.
    pub(crate) implied: RefCell<Vec<(u32, u64)>>,
    /// End offset of each partition, according to acknowledgements.
    pub(crate) ends: RefCell<Vec<u64>>,
    /// Values that a node has refused to write.
    pub(crate) refused: RefCell<BTreeSet<u64>>,
    /// Value read at each partition and offset.
    pub(crate) seen: RefCell<BTreeMap<(u32, u64), u64>>,
    pub(crate) registers: RefCell<Vec<Register>>,
    /// Committed offsets of [`SHARED`], by partition.
    pub(crate) shared: RefCell<Vec<Register>>,
    /// Created topics with their IDs. `deleted` holds those whose deletion was acknowledged.
    pub(crate) created: RefCell<BTreeMap<String, u64>>,
    pub(crate) deleted: RefCell<BTreeSet<String>>,
    /// Whether clients must stop starting new operations.
    pub(crate) stopping: Cell<bool>,
    /// Number of clients with an operation in flight.
    pub(crate) busy: Cell<u64>,
    pub(crate) marks: RefCell<BTreeMap<&'static str, u64>>,
    values: Cell<u64>,
}

/// Number of consumer groups without members.
pub(crate) const GROUPS: usize = 2;
/// Name of the consumer group with members.
pub(crate) const SHARED: &str = "shared";

impl History {
    pub(crate) fn new(servers: Vec<SocketAddr>, partitions: u32) -> Self {
        Self {
            servers,
            acked: RefCell::default(),
            implied: RefCell::default(),
            ends: RefCell::new(vec![0; partitions as usize]),
            refused: RefCell::default(),
            seen: RefCell::default(),
            registers: RefCell::new(vec![Register::default(); GROUPS]),
            shared: RefCell::new(vec![Register::default(); partitions as usize]),
            created: RefCell::default(),
            deleted: RefCell::default(),
            stopping: Cell::new(false),
            busy: Cell::new(0),
            marks: RefCell::default(),
            values: Cell::new(0),
        }
    }

    pub(crate) fn mark(&self, mark: &'static str) {
        *self.marks.borrow_mut().entry(mark).or_default() += 1;
    }

    /// Returns a unique value.
    pub(crate) fn value(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    pub(crate) fn ack(&self, partition: u32, offset: u64, value: u64) {
        self.mark("records acknowledged");
        self.acked.borrow_mut().push((partition, offset, value));
        let end = &mut self.ends.borrow_mut()[partition as usize];
        *end = (offset + 1).max(*end);
    }

    /// Records a read and asserts that it matches earlier reads of the same offset.
    pub(crate) fn record_read(&self, partition: u32, offset: u64, value: u64) {
        self.mark("records seen");
        let first = *self.seen.borrow_mut().entry((partition, offset)).or_insert(value);
        assert_eq!(
            first, value,
            "two readers saw different records at offset {offset} of partition {partition}"
        );
    }
}
