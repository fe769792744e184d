//! Decides which coordinator responses need a leadership check before they are returned.
//!
//! A stalled or partitioned leader may not know that it was deposed. Its writes fail and the client
//! sees that, but responses served from memory may be stale. A stale error can stop a consumer or
//! producer permanently, and a stale success reports something that never happened. So a response
//! that involved no write is returned only after a quorum confirms leadership.
//!
//! Heartbeats that succeed or make the member retry are exempt: they are frequent, and the next one
//! reveals the new coordinator.

use millpond_coordinator::{
    classic::{self, Joined, Synced},
    consumer::{self, ConsumerHeartbeatResponse},
    transactions::{DescribedTransaction, Step},
};
use millpond_wire::messages::{
    CommitOffsetsReply, DescribeGroupReply, Done, Failure, FetchOffsetsReply, GroupHeartbeatReply,
    JoinTransactionReply, TransactionRefusal,
};
use std::collections::BTreeSet;

/// A response of a coordinator.
pub(super) trait CoordinatorResponse {
    /// Whether the response is based only on in-memory state.
    fn is_from_memory(&self) -> bool;
}

macro_rules! from_memory {
    ($($response:ty),+ $(,)? => $from_memory:expr) => {
        $(impl CoordinatorResponse for $response {
            fn is_from_memory(&self) -> bool {
                let is: fn(&Self) -> bool = $from_memory;
                is(self)
            }
        })+
    };
}

from_memory!((), Done, GroupHeartbeatReply, Joined, Synced, ConsumerHeartbeatResponse => |_| false);
// An import confirms the leadership itself.
from_memory!(bool => |_| false);
// Accepted offsets were written; rejections come from memory.
from_memory!(CommitOffsetsReply => |reply| !reply.failures.is_empty());
// Deleting an unknown offset writes nothing and reports success.
from_memory!(BTreeSet<String> => |_| true);
from_memory!(FetchOffsetsReply, (FetchOffsetsReply, BTreeSet<(String, u32)>) => |_| true);
from_memory!(DescribeGroupReply, classic::Described, consumer::Described => |_| true);
from_memory!(DescribedTransaction => |_| true);
// A repeated end request or an already added partition writes nothing; the transaction number comes
// from memory.
from_memory!(Step, JoinTransactionReply, u32 => |_| true);
from_memory!(Failure => Failure::is_final);
from_memory!(millpond_coordinator::Refused, TransactionRefusal => |_| true);
from_memory!(classic::Refused => |refused| {
    use classic::Refused::{MemberIdRequired, Rebalance, StaleEpoch};
    !matches!(refused, Rebalance | MemberIdRequired { .. } | StaleEpoch { .. })
});

impl<T: CoordinatorResponse, E: CoordinatorResponse> CoordinatorResponse for Result<T, E> {
    fn is_from_memory(&self) -> bool {
        self.as_ref()
            .map_or_else(CoordinatorResponse::is_from_memory, CoordinatorResponse::is_from_memory)
    }
}

/// A "not found" result also comes from memory.
impl<T: CoordinatorResponse> CoordinatorResponse for Option<T> {
    fn is_from_memory(&self) -> bool {
        self.as_ref().is_none_or(CoordinatorResponse::is_from_memory)
    }
}

impl<T: CoordinatorResponse> CoordinatorResponse for Vec<T> {
    fn is_from_memory(&self) -> bool {
        self.iter().any(CoordinatorResponse::is_from_memory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_coordinator::transactions::ProducerIdAndEpoch;
    use millpond_partition::failure::not_owner;
    use millpond_wire::messages::{Code, CommitFailure};

    /// Fatal errors and previously decided outcomes need a leadership check; frequent retriable
    /// errors do not.
    #[test]
    fn final_responses_need_a_leadership_check() {
        type Refused<T> = Result<Result<T, classic::Refused>, Failure>;
        let fenced = || classic::Refused::Fenced { instance: "one".into() };
        assert!(Refused::<()>::Ok(Err(fenced())).is_from_memory());
        assert!(!Refused::<()>::Ok(Err(classic::Refused::Rebalance)).is_from_memory());
        assert!(!Refused::<()>::Ok(Ok(())).is_from_memory());
        assert!(
            Refused::Ok(Ok(vec![Ok(()), Err(fenced())])).is_from_memory(),
            "one of the leaving members is fenced"
        );
        let within: Refused<Result<CommitOffsetsReply, TransactionRefusal>> =
            Ok(Ok(Err(TransactionRefusal::Fenced)));
        assert!(within.is_from_memory());
        let who: ProducerIdAndEpoch = (1, 0);
        assert!(
            Result::<_, Failure>::Ok(Result::<_, TransactionRefusal>::Ok(Step::Done(who)))
                .is_from_memory(),
            "a repeated end request"
        );
        assert!(
            Result::<_, Failure>::Ok(BTreeSet::<String>::new()).is_from_memory(),
            "deleting unknown offsets writes nothing"
        );
        let kept = CommitOffsetsReply::default();
        let refused = CommitOffsetsReply { failures: vec![CommitFailure::default()] };
        assert_eq!([kept.is_from_memory(), refused.is_from_memory()], [false, true]);
        assert!(Result::<Done, _>::Err(Failure::new(Code::UnknownGroup, "", "")).is_from_memory());
        assert!(
            !Result::<Done, _>::Err(not_owner(None)).is_from_memory(),
            "NotOwner needs no leadership check"
        );
        assert!(Result::<_, Failure>::Ok(Option::<DescribedTransaction>::None).is_from_memory());
    }
}
