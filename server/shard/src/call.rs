//! The operations of a shard as types, each with the type of its reply.

use crate::{
    error::Malformed,
    handover::{Adopt, Freeze, LogEnd, LogPage, ReadLog, ReadTimes, Times},
    indexes::{IndexCommand, IndexList},
    request::{Operation, PlanRequest, ReadChanges, ReadConcern, Scan, Write},
    response::{Changes, Planned, Response, Scanned, Totals, Written},
    time::CommitTime,
    transaction::{Command, Status, TransactionId},
    unique::{KeyUses, ProbeKeys},
};
use bytes::Bytes;
use millpond_runtime::Offset;

/// An operation of a shard.
pub trait ShardCall {
    /// What the shard returns for it.
    type Reply;

    /// Returns the operation as it is sent.
    fn operation(&self) -> Operation;

    /// Extracts the reply. Fails if the response is to another kind of operation.
    fn reply(response: Response) -> Result<Self::Reply, Malformed>;
}

/// [`Operation::Stats`].
#[derive(Clone, Copy, Debug)]
pub struct Stats(pub ReadConcern);

/// [`Operation::Close`].
#[derive(Clone, Copy, Debug)]
pub struct Close {
    /// The generation to close.
    pub generation: u64,
    /// Whether a shard that has documents stays open.
    pub only_if_empty: bool,
}

/// [`Operation::Transaction`].
#[derive(Clone, Debug)]
pub struct ForTransaction(pub TransactionId, pub Command);

/// [`Operation::Publish`].
#[derive(Clone, Debug)]
pub struct Publish(pub Bytes);

/// [`Operation::StableOffset`].
#[derive(Clone, Copy, Debug)]
pub struct StableOffset;

/// [`Operation::AwaitTransactions`].
#[derive(Clone, Copy, Debug)]
pub struct AwaitTransactions;

/// [`Operation::CheckUnexecuted`], for all statements of a retryable write.
#[derive(Clone, Copy, Debug)]
pub struct CheckUnexecuted<'a>(pub TransactionId, pub &'a Write);

/// [`Operation::LastExecuted`].
#[derive(Clone, Copy, Debug)]
pub struct LastExecuted(pub TransactionId);

macro_rules! calls {
    ($($call:ty: $this:pat => $operation:expr, $reply:ty: $response:pat => $value:expr;)+) => {
        $(impl ShardCall for $call {
            type Reply = $reply;

            #[inline]
            fn operation(&self) -> Operation {
                let $this = self;
                $operation
            }

            #[inline]
            fn reply(response: Response) -> Result<$reply, Malformed> {
                if let $response = response { Ok($value) } else { Err(Malformed("response")) }
            }
        })+
    };
}

calls! {
    Write: it => Operation::Write(it.clone()), Written: Response::Written(it) => it;
    Scan: it => Operation::Scan(it.clone()), Scanned: Response::Scanned(it) => it;
    PlanRequest: it => Operation::Plan(it.clone().into()), Planned: Response::Planned(it) => it;
    IndexCommand: it => Operation::Indexes(it.clone()), IndexList: Response::Indexes(it) => it;
    ReadChanges: it => Operation::Changes(it.clone()), Changes: Response::Changes(it) => it;
    Stats: &Stats(concern) => Operation::Stats(concern),
        (Totals, CommitTime): Response::Stats(totals, time) => (totals, time);
    Close: &Close { generation, only_if_empty } => Operation::Close { generation, only_if_empty },
        (Totals, CommitTime): Response::Stats(totals, time) => (totals, time);
    ForTransaction: ForTransaction(id, command) => Operation::Transaction(*id, command.clone()),
        Status: Response::Transaction(it) => it;
    Publish: Publish(batch) => Operation::Publish(batch.clone()),
        (): Response::Transaction(_) => ();
    LastExecuted: it => Operation::LastExecuted(it.0), Option<u32>: Response::Statement(it) => it;
    Freeze: it => Operation::Freeze(it.0), LogEnd: Response::LogEnd(it) => it;
    Adopt: it => Operation::Adopt(it.clone()), LogEnd: Response::LogEnd(it) => it;
    crate::shipping::Replay: it => Operation::Replay(it.clone()), (): Response::Written(_) => ();
    ReadLog: it => Operation::ReadLog(*it), LogPage: Response::Log(it) => it;
    ReadTimes: it => Operation::ReadTimes(*it), Times: Response::Times(it) => it;
    ProbeKeys: it => Operation::ProbeKeys(it.clone().into()), KeyUses: Response::KeyUses(it) => it;
    StableOffset: _ => Operation::StableOffset, Offset: Response::Offset(it) => it;
    AwaitTransactions: _ => Operation::AwaitTransactions, (): Response::Transaction(_) => ();
    CheckUnexecuted<'_>: &CheckUnexecuted(retry_id, write) => {
        let ids = write.ids();
        Operation::CheckUnexecuted { retry_id, first: ids.start, count: ids.len() as u32 }
    }, (): Response::Transaction(_) => ();
}
