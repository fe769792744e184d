//! Executes an ordered insert that often changes its shard as one transaction.
//!
//! Otherwise each document would wait for the commit of the one before. The changes keep the ids of
//! their statements, so a retry recognises them as it does any others. After any failure the
//! transaction is aborted, and the ordinary rounds find out how far the insert gets.

use super::{Writes, route::parse_key};
use crate::{
    collection::shard_key_of,
    error::{DocumentError, Result},
    target::Target,
};
use millpond_metadata::catalog::ClusterVersion;
use millpond_shard::{ReadConcern, SessionId, TransactionId, Write, Written, key::placement_key};

/// The rounds from which a transaction is faster. It needs three commits at each shard.
const ROUNDS_MIN: usize = 8;

impl Writes<'_> {
    /// Returns `None` if the write has had no effect.
    pub(super) async fn insert_in_transaction(
        self,
        target: &Target,
        write: &Write,
    ) -> Result<Option<Written>> {
        if !self.needs_many_rounds(target, write)
            || !self.witnesses(target, write.retry_id).await?.is_empty()
        {
            return Ok(None);
        }
        let free = self.router.own_sessions.borrow_mut().pop();
        let id = free.unwrap_or_else(|| TransactionId {
            session: SessionId { uuid: self.new_uuid(), user: [0; 8] },
            number: 0,
        });
        let written = Box::pin(self.run_transaction(id, target, write)).await;
        if written.is_ok() {
            self.router
                .own_sessions
                .borrow_mut()
                .push(TransactionId { number: id.number + 1, ..id });
        }
        written
    }

    async fn run_transaction(
        self,
        id: TransactionId,
        target: &Target,
        write: &Write,
    ) -> Result<Option<Written>> {
        let Ok(step) = self.transactions().start_transaction(id, ReadConcern::Committed) else {
            return Ok(None);
        };
        let caller = step.caller(self.caller);
        if target.collection.partitions() > 1 {
            // A shard that is a partition would otherwise log the client's next write first.
            caller.transaction.iter().for_each(|transaction| transaction.await_changes());
        }
        let written = Writes::new(self.router, &caller).send_rounds(target.clone(), write).await;
        let has_no_error = |it: &Written| it.outcomes.iter().all(|outcome| outcome.error.is_none());
        let Some(written) = written.ok().flatten().filter(has_no_error) else { return Ok(None) };
        match self.transactions().commit_transaction(id, step.succeed()).await {
            Ok(time) => Ok(Some(Written { time, ..written })),
            Err(DocumentError::Failed(_)) => Ok(None),
            Err(error) => Err(error.or_applied(true)),
        }
    }

    fn needs_many_rounds(self, target: &Target, write: &Write) -> bool {
        let (catalog, map) = (self.router.catalog.borrow(), &target.collection.shards);
        let may_use_transaction = write.ordered
            && write.statements.len() >= ROUNDS_MIN
            && self.caller.transaction.is_none()
            && catalog.version() >= ClusterVersion::HANDOVERS
            && catalog
                .topic_by_id(target.topic_id)
                .is_some_and(|it| catalog.stream_of(it).is_none());
        let Some(Ok(key)) =
            may_use_transaction.then(|| parse_key(shard_key_of(&target.collection)))
        else {
            return false;
        };
        let owners = write.statements.iter().map(|statement| {
            let placed = placement_key(key.as_ref().map(|(key, _)| key), statement.inserted()?);
            Some(map.owner_of(&placed.ok()?).number)
        });
        Option::<Vec<_>>::from_iter(owners)
            .is_some_and(|all| all.chunk_by(|a, b| a == b).count() >= ROUNDS_MIN)
    }
}
