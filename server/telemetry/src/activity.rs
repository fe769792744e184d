//! What the clients of a core do with documents: their running commands, their sessions, and the
//! time spent on each collection. The frontend records it, and diagnostic commands read it.
//!
//! Nothing here is needed to execute a command, and all of it is lost with the process.

mod usage;

pub use usage::{Class, Latencies, Tally, Usage};

use crate::recent::Recent;
use millpond_bson::Document;
use millpond_runtime::{CoreId, Nanos, NodeId};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    net::SocketAddr,
    rc::Rc,
    task::{Poll, Waker},
};

/// The most recently used sessions and collections that a core is sure to remember. It keeps up to
/// twice as many, in about 1 MiB.
const SESSIONS_KEPT: usize = 2048;
const COLLECTIONS_KEPT: usize = 256;

/// The id of a running command: a positive 31-bit number whose remainder is the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationId(pub i32);

impl OperationId {
    /// Returns the core that would run the command.
    #[must_use]
    pub fn core(self, cores: usize) -> CoreId {
        CoreId((self.0.unsigned_abs() as usize % cores) as u16)
    }
}

/// A running command.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The id.
    pub id: OperationId,
    /// The kind of command.
    pub class: Class,
    /// The command. It may share the memory of the request, and must not be kept.
    pub command: Document,
    /// The session.
    pub session: Option<[u8; 16]>,
    /// When the command arrived.
    pub began: Nanos,
}

/// A connection, as of its last command.
pub struct Client {
    /// The `connectionId`.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The principal.
    pub user: RefCell<Rc<str>>,
    /// The `appName`.
    pub application: RefCell<Rc<str>>,
    operation: RefCell<Option<Operation>>,
    is_killed: Cell<bool>,
    waiting: Cell<Option<Waker>>,
}

impl Client {
    /// Returns the running command.
    #[must_use]
    pub fn operation(&self) -> Option<Operation> {
        self.operation.borrow().clone()
    }

    /// Whether a command is running.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.operation.borrow().is_some()
    }

    /// Interrupts the running command.
    pub fn kill(&self) {
        self.is_killed.set(true);
        if let Some(waker) = self.waiting.take() {
            waker.wake();
        }
    }
}

/// Lists a command as running until it is dropped.
pub struct Running(Rc<Client>);

impl Running {
    /// Waits until the command is to be interrupted.
    pub fn killed(&self) -> impl Future<Output = ()> + '_ {
        poll_fn(|context| {
            if self.0.is_killed.get() {
                return Poll::Ready(());
            }
            self.0.waiting.set(Some(context.waker().clone()));
            Poll::Pending
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.operation.take();
        self.0.waiting.take();
    }
}

/// A session that has been used on this core.
#[derive(Clone, Debug)]
pub struct Session {
    /// The UUID.
    pub id: [u8; 16],
    /// The principal.
    pub user: String,
    /// The time since its last command.
    pub idle_ns: Nanos,
}

/// The UUID of a session, and its principal.
type SessionKey = ([u8; 16], Rc<str>);

/// The commands on documents that a core has ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ended {
    /// Queries.
    pub reads: Tally,
    /// Writes of documents.
    pub writes: Tally,
    /// All others.
    pub commands: Tally,
    /// Those of all three that have failed.
    pub failures: u64,
    /// Those that have started a transaction.
    pub starts: u64,
    /// Those that have committed one.
    pub commits: u64,
    /// Those that have aborted one on request.
    pub aborts: u64,
}

/// The activity of one core.
pub struct Activity {
    /// The commands that have ended.
    pub ended: RefCell<Ended>,
    core: CoreId,
    cores: usize,
    /// Counts commands. It starts far from that of other nodes, so that a kill which reaches the
    /// wrong node finds no command.
    sequence: Cell<u32>,
    clients: RefCell<BTreeMap<u64, Rc<Client>>>,
    sessions: RefCell<Recent<SessionKey, Nanos>>,
    collections: RefCell<Recent<String, Box<Usage>>>,
    /// Holds a namespace for a lookup, which then needs no allocation.
    namespace: RefCell<String>,
    statements: RefCell<[u64; Class::ALL.len()]>,
    requests: Cell<u64>,
}

impl Activity {
    /// Returns the empty record of one of the `cores` cores of a node.
    #[must_use]
    pub fn new(node: NodeId, core: CoreId, cores: usize) -> Self {
        Self {
            core,
            cores,
            sequence: Cell::new((node.0 as u32).wrapping_mul(0x9e37_79b9)),
            clients: RefCell::default(),
            sessions: RefCell::new(Recent::new(SESSIONS_KEPT)),
            collections: RefCell::new(Recent::new(COLLECTIONS_KEPT)),
            namespace: RefCell::default(),
            statements: RefCell::default(),
            ended: RefCell::default(),
            requests: Cell::new(0),
        }
    }

    /// Returns the entry of a connection, which is added if it is new.
    pub fn client(&self, id: u64, peer: SocketAddr) -> Rc<Client> {
        let new = || Client {
            id,
            peer,
            user: RefCell::default(),
            application: RefCell::default(),
            operation: RefCell::default(),
            is_killed: Cell::new(false),
            waiting: Cell::new(None),
        };
        Rc::clone(self.clients.borrow_mut().entry(id).or_insert_with(|| Rc::new(new())))
    }

    /// Removes the entry of a connection that has ended, if it has one.
    pub fn disconnect(&self, id: u64) {
        self.clients.borrow_mut().remove(&id);
    }

    /// Returns all connections.
    #[must_use]
    pub fn clients(&self) -> Vec<Rc<Client>> {
        self.clients.borrow().values().cloned().collect()
    }

    /// Returns the id for a new command.
    pub fn next_id(&self) -> OperationId {
        let sequence = self.sequence.replace(self.sequence.get().wrapping_add(1)) as usize;
        let round = sequence % (i32::MAX as usize / self.cores - 1) + 1;
        OperationId((round * self.cores + usize::from(self.core.0)) as i32)
    }

    /// Records the start of a command that has this many statements.
    pub fn begin(&self, client: Rc<Client>, operation: Operation, statements: u64) -> Running {
        self.requests.set(self.requests.get() + 1);
        self.statements.borrow_mut()[operation.class as usize] += statements;
        client.operation.replace(Some(operation));
        client.is_killed.set(false);
        Running(client)
    }

    /// Returns the number of commands since the start.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests.get()
    }

    /// Returns the number of statements of a class since the start.
    #[must_use]
    pub fn statements(&self, class: Class) -> u64 {
        self.statements.borrow()[class as usize]
    }

    /// Records a use of a session.
    pub fn touch_session(&self, id: [u8; 16], user: &Rc<str>, now: Nanos) {
        self.sessions.borrow_mut().update(&(id, Rc::clone(user)), |last_use| *last_use = now);
    }

    /// Forgets the sessions for which `has_ended` holds.
    pub fn end_sessions(&self, has_ended: impl Fn(&[u8; 16], &str) -> bool) {
        self.sessions.borrow_mut().retain(|(id, user)| !has_ended(id, user));
    }

    /// Returns the sessions that are remembered.
    #[must_use]
    pub fn sessions(&self, now: Nanos) -> Vec<Session> {
        let describe = |((id, user), last_use): (&SessionKey, &Nanos)| Session {
            id: *id,
            user: user.to_string(),
            idle_ns: now.saturating_sub(*last_use),
        };
        self.sessions.borrow().iter().map(describe).collect()
    }

    /// Records a successful command on a collection.
    pub fn record(&self, database: &str, collection: &str, change: impl FnOnce(&mut Usage)) {
        let mut namespace = self.namespace.borrow_mut();
        namespace.clear();
        namespace.extend([database, ".", collection]);
        self.collections.borrow_mut().update(&namespace, |usage| change(usage));
    }

    /// Returns the usage of one namespace, or of all that are remembered.
    #[must_use]
    pub fn usage(&self, only: Option<&str>) -> Vec<(String, Usage)> {
        let all = self.collections.borrow();
        let wanted = all.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
        wanted.map(|(name, usage)| (name.clone(), Usage::clone(usage))).collect()
    }
}
