//! Starts and aborts transactions, and admits their commands. [`super::commit`] commits them.

use super::Transactions;
use crate::{
    error::{DocumentError, Result},
    op::Caller,
    router::Router,
    transaction::{Phase, Presence, Transaction},
};
use millpond_query::{Code, Error};
use millpond_runtime::{GroupId, Rt, SchedulingClass};
use millpond_shard::{
    CommitTime, ReadConcern, SessionId, TransactionId,
    transaction::{View, no_such_transaction},
};
use std::{rc::Rc, sync::Arc, time::Duration};

/// Interval at which a command looks whether the previous one of its transaction has ended.
const TURN_POLL: Duration = Duration::from_millis(2);

/// What another node needs to find the outcome of a transaction: MongoDB's `recoveryToken`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryToken {
    /// A shard that takes part in the transaction.
    pub shard: GroupId,
    /// The start of the transaction.
    pub began: CommitTime,
    /// If its cluster is a region: the number of that, and the tenure of its journal at the start.
    pub region: Option<(u8, u32)>,
}

/// A command that is executing in a transaction. Dropping it without [`Step::succeed`] aborts the
/// transaction, because the command may have made some of its changes.
pub struct Step {
    router: Rc<Router>,
    transaction: Arc<Transaction>,
    has_succeeded: bool,
}

impl Step {
    /// Returns the caller with which the command executes.
    #[must_use]
    pub fn caller(&self, outside: &Caller) -> Caller {
        Caller { transaction: Some(Arc::clone(&self.transaction)), ..outside.clone() }
    }

    /// Notes the command's connection. If that closes, the transaction soon loses its locks.
    pub fn note_connection(&self, connection: &Presence) {
        self.transaction.note_use(connection, self.router.cluster().cluster_time());
    }

    /// Ends the command, and leaves the transaction open.
    pub fn succeed(mut self) -> Option<RecoveryToken> {
        self.has_succeeded = true;
        self.router.token_of(&self.transaction)
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        if !self.has_succeeded {
            self.router.abort(&self.transaction, no_such_transaction("one of its commands failed"));
        }
        self.transaction.end_command();
    }
}

impl Transactions<'_> {
    /// Starts a transaction with its first command. Aborts an earlier one of its session.
    ///
    /// It reads a snapshot of the present, or of the time in [`ReadConcern::At`].
    pub fn start_transaction(self, id: TransactionId, concern: ReadConcern) -> Result<Step> {
        self.supersede(id);
        if let ReadConcern::After(time) = concern {
            self.cluster().observe_cluster_time(time);
        }
        let now = self.cluster().cluster_time();
        let view = match concern {
            ReadConcern::At(time) => View { time, is_pinned: true },
            _ => View { time: now, is_pinned: false },
        };
        let tenure = self.router.catalog.borrow().tenure();
        let transaction = self.router.transactions.start(id, now, view, tenure)?;
        Ok(self.step(transaction)?.ok_or_else(unknown)?)
    }

    /// Admits a further command of an open transaction, once no other of its commands is executing.
    pub async fn continue_transaction(self, id: TransactionId) -> Result<Step> {
        loop {
            if let Some(step) = self.step(self.router.find_transaction(id)?.ok_or_else(unknown)?)? {
                return Ok(step);
            }
            self.router.rt.sleep(TURN_POLL).await;
        }
    }

    /// Returns `None` while another command is executing.
    fn step(self, transaction: Arc<Transaction>) -> Result<Option<Step>> {
        let has_begun = transaction.begin_command()?;
        let router = Rc::clone(self.router);
        Ok(has_begun.then(|| Step { router, transaction, has_succeeded: false }))
    }

    /// Aborts the open transaction of a session that has gone on to the number of `id`.
    pub fn supersede(self, id: TransactionId) {
        let newest = self.router.transactions.newest(&id.session);
        if let Some(earlier) = newest.filter(|newest| newest.id < id) {
            self.router
                .abort(&earlier, no_such_transaction("its session has used a later txnNumber"));
        }
    }

    /// Fails unless this node knows a transaction. Without a [`RecoveryToken`], it cannot find out
    /// whether any other has committed.
    pub fn require_known_transaction(self, id: TransactionId) -> Result<()> {
        let message = "the outcome is unknown: this server does not know the transaction; repeat \
            the commit with the recoveryToken of its last command";
        let unknown = || DocumentError::failed(Code::INCOMPLETE_TRANSACTION_HISTORY, message);
        self.router.find_transaction(id)?.map(drop).ok_or_else(unknown)
    }

    /// Aborts a transaction. Fails if it was not open.
    pub async fn abort_transaction(
        self,
        id: TransactionId,
        token: Option<RecoveryToken>,
    ) -> Result<()> {
        let Some(transaction) = self.router.find_transaction(id)? else {
            // The client has lost the router. The shards release their locks sooner this way.
            return match self.recover_outcome(id, token).await {
                Ok(_) => Err(DocumentError::failed(
                    Code::TRANSACTION_COMMITTED,
                    "the transaction has been committed",
                )),
                Err(error) => Err(error),
            };
        };
        if !self.router.abort(&transaction, no_such_transaction("the client has requested it")) {
            transaction.begin_command()?;
        }
        Ok(())
    }

    /// Whether this node may still commit a transaction that is open at a shard.
    pub(crate) fn is_transaction_alive(self, id: TransactionId) -> bool {
        let Ok(Some(transaction)) = self.router.find_transaction(id) else { return false };
        if transaction.is_abandoned(self.cluster().cluster_time()) {
            self.router.abort(&transaction, no_such_transaction("its connection has closed"));
        }
        matches!(transaction.phase(), Phase::Open | Phase::Committing)
    }

    /// Aborts this node's open transactions of some sessions.
    pub(crate) fn abort_transactions_of(self, is_killed: impl Fn(&SessionId) -> bool) {
        for transaction in self.router.transactions.all() {
            if is_killed(&transaction.id.session) {
                self.router.abort(&transaction, no_such_transaction("its session has ended"));
            }
        }
    }
}

pub(crate) fn unknown() -> Error {
    no_such_transaction("this server does not know it, and may have been restarted")
}

impl Router {
    /// Returns the token of a transaction; `None` if it has written nothing.
    pub(super) fn token_of(&self, transaction: &Transaction) -> Option<RecoveryToken> {
        let region = self.catalog.borrow().regions().me().map(|me| (me, transaction.tenure));
        transaction.witness().map(|shard| RecoveryToken { shard, began: transaction.began, region })
    }

    /// Returns a transaction of this node, which is aborted if it has expired.
    pub(super) fn find_transaction(
        self: &Rc<Self>,
        id: TransactionId,
    ) -> Result<Option<Arc<Transaction>>> {
        Ok(self.transactions.find(id)?.inspect(|found| self.abort_if_expired(found)))
    }

    /// Aborts the transactions that have expired. No shard may be left to notice that.
    pub fn abort_expired_transactions(self: &Rc<Self>) {
        for transaction in self.transactions.all() {
            self.abort_if_expired(&transaction);
        }
    }

    fn abort_if_expired(self: &Rc<Self>, transaction: &Transaction) {
        if transaction.has_expired(self.cluster().cluster_time()) {
            self.abort(transaction, no_such_transaction("it was open for more than 60 seconds"));
        }
    }

    /// Aborts a transaction, and releases its locks in the background. Returns whether it was open.
    pub(crate) fn abort(self: &Rc<Self>, transaction: &Transaction, why: Error) -> bool {
        let Some(effects) = transaction.abort(why) else { return false };
        let shards = [effects.participants, effects.unconfirmed, Vec::from_iter(effects.carrier)];
        self.release_in_background(transaction.id, shards.concat());
        true
    }

    /// Ends a transaction at shards that have nothing to commit.
    pub(super) fn release_in_background(self: &Rc<Self>, id: TransactionId, shards: Vec<GroupId>) {
        if shards.is_empty() {
            return;
        }
        let router = Rc::clone(self);
        self.rt.spawn("abort a transaction", SchedulingClass::Serve, async move {
            // A shard that misses this finds out by itself.
            let _ = Transactions::new(&router, &Caller::default()).end_at(id, &shards).await;
        });
    }
}
