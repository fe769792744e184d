//! What each component knows of the running command: its router and its caller.

use crate::{
    address::ReadPreference,
    error::{DocumentError, Result},
    router::{Cluster, Router},
    transaction::Transaction,
};
use millpond_metadata::security::fingerprint;
use millpond_resources::Charge;
use millpond_runtime::{Nanos, NodeId, Rt, rt::timeout};
use millpond_shard::{CommitTime, Examined, SessionId, TransactionId, time::FUTURE_MS_MAX};
use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

/// The client for which a command executes.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The principal. It owns the cursors, and is charged for the memory of queries.
    pub user: Rc<str>,
    /// The id of the client's session.
    pub session: Option<[u8; 16]>,
    /// The monotonic time at which the command fails with [`DocumentError::TimedOut`].
    pub deadline: Option<Nanos>,
    /// Whether the writes of the command ignore validators.
    pub bypasses_validation: bool,
    /// The transaction that the command belongs to: see [`crate::Step::caller`].
    pub transaction: Option<Arc<Transaction>>,
    /// Which replicas may serve the command's queries, besides the leaders.
    pub read_preference: Option<ReadPreference>,
    /// What the shards have read for the command so far. A clone counts on its own.
    pub examined: RefCell<Examined>,
}

impl Caller {
    /// Returns the identity of a transaction or a retryable write; `None` without a session.
    #[must_use]
    pub fn transaction_id(&self, number: u64) -> Option<TransactionId> {
        let session = SessionId { uuid: self.session?, user: fingerprint(&self.user) };
        Some(TransactionId { session, number })
    }
}

/// The router and the caller of a command, like MongoDB's `OperationContext`.
#[derive(Clone, Copy)]
pub struct OpContext<'a> {
    pub(crate) router: &'a Rc<Router>,
    pub(crate) caller: &'a Caller,
}

impl OpContext<'_> {
    pub(crate) fn this_node(self) -> NodeId {
        self.router.node
    }

    pub(crate) fn cluster(self) -> Rc<dyn Cluster> {
        self.router.cluster()
    }

    /// Returns an empty charge against the caller's share of the memory for queries.
    #[must_use]
    pub fn charge(self) -> Charge {
        self.router.query_memory.charge(&self.caller.user)
    }

    pub(crate) fn time_left(self) -> Option<Nanos> {
        self.caller.deadline.map(|deadline| deadline.saturating_sub(self.router.rt.mono()))
    }

    /// Runs `work` until the caller's deadline. Boxes it, which keeps the callers' futures small.
    pub fn until_deadline<T>(
        self,
        work: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        let work = Box::pin(work);
        async move {
            match self.time_left() {
                None => work.await,
                Some(0) => Err(DocumentError::TimedOut),
                Some(left) => timeout(&self.router.rt, Duration::from_nanos(left), work)
                    .await
                    .unwrap_or(Err(DocumentError::TimedOut)),
            }
        }
    }

    /// Returns a random UUID, of version 4.
    pub fn new_uuid(self) -> [u8; 16] {
        let rt = &self.router.rt;
        let mut uuid = (u128::from(rt.rand()) << 64 | u128::from(rt.rand())).to_be_bytes();
        (uuid[6], uuid[8]) = (uuid[6] & 0x0f | 0x40, uuid[8] & 0x3f | 0x80);
        uuid
    }

    /// Waits until the physical clock is beyond `time`.
    pub(crate) async fn pass(self, time: CommitTime) {
        let ahead_ms = time.ms() - self.cluster().cluster_ms();
        if ahead_ms >= 0 {
            let pause = ahead_ms.min(FUTURE_MS_MAX) as u64 + 1;
            self.router.rt.sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Returns the latest time that a shard has, unless a wrong clock has written to it.
    pub(crate) fn latest_plausible_time(self) -> CommitTime {
        CommitTime::from_ms(self.cluster().cluster_ms() + FUTURE_MS_MAX)
    }
}

/// Declares a component of the router: an [`OpContext`] with methods of its own, and an accessor for
/// each component that it uses.
macro_rules! component {
    ($(#[$doc:meta])* $vis:vis struct $name:ident uses { $($(#[$about:meta])* $access:vis $method:ident: $used:ident),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy)]
        $vis struct $name<'a>($crate::op::OpContext<'a>);

        impl<'a> $name<'a> {
            pub(crate) fn new(router: &'a std::rc::Rc<$crate::router::Router>, caller: &'a $crate::op::Caller) -> Self {
                Self($crate::op::OpContext { router, caller })
            }

            $($(#[$about])*
            #[inline]
            #[must_use]
            $access fn $method(self) -> $used<'a> {
                $used::new(self.0.router, self.0.caller)
            })*
        }

        impl<'a> std::ops::Deref for $name<'a> {
            type Target = $crate::op::OpContext<'a>;

            #[inline]
            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }
    };
}

pub(crate) use component;
