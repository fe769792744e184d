//! Executes the requests of other nodes.

use crate::{
    documents::Documents,
    error::Result,
    messages::{Call, Control},
    op::Caller,
    reservation::Reservation,
    router::{Change, Router},
};
use bytes::Bytes;
use millpond_resources::MemoryPermit;
use millpond_runtime::LocalBoxFuture;
use millpond_shard::{
    Error as ShardError, ErrorKind, Operation, Request, Response, ShardId, proto,
};
use std::rc::Rc;

impl Router {
    /// Executes the request in the body of a call. Returns the body of the response and, if that is
    /// large, its memory.
    pub fn respond(
        self: &Rc<Self>,
        request: Bytes,
    ) -> LocalBoxFuture<'_, (Bytes, Option<MemoryPermit>)> {
        Box::pin(async move {
            match proto::decode(&request) {
                Ok(call) => self.documents(&Caller::default()).respond(call).await,
                Err(error) => (proto::refusal(&error), None),
            }
        })
    }
}

impl Documents<'_> {
    /// Returns the encoded response and, if that is large, its memory.
    async fn respond(self, call: Call) -> (Bytes, Option<MemoryPermit>) {
        match call {
            Call::Shard(shard, request) => self.respond_for_shard(shard, request).await,
            Call::GetMore(request) => {
                let batch = Box::pin(self.queries().get_more_on_this_node(request)).await;
                (proto::encode(&batch), batch.ok().and_then(|batch| batch.permit))
            }
            Call::Control(request) => {
                (proto::encode(&Box::pin(self.execute_control(request)).await), None)
            }
        }
    }

    async fn respond_for_shard(
        self,
        shard: ShardId,
        request: Request,
    ) -> (Bytes, Option<MemoryPermit>) {
        let mut memory = Reservation::new(self.router.serving.responses());
        if matches!(request.operation, Operation::Write(_) | Operation::Adopt(_)) {
            let mut body =
                proto::encode(&self.cluster().execute_on_this_node(shard, request).await);
            if memory.cover(body.len(), self.charge()).await.is_err() {
                let kind =
                    ErrorKind::Unavailable("its leader has no memory for the response".into());
                body = proto::encode(&Err::<Response, _>(ShardError { kind, maybe_applied: true }));
            }
            return (body, memory.into_permit());
        }
        loop {
            let body =
                proto::encode(&self.cluster().execute_on_this_node(shard, request.clone()).await);
            let bytes = body.len();
            if memory.try_cover(bytes) {
                return (body, memory.into_permit());
            }
            drop(body);
            memory.wait_for(bytes).await;
        }
    }

    pub(crate) async fn execute_control(self, request: Control) -> Result<bool> {
        match request {
            Control::Change(change) => {
                Ok(self.cluster().change(Change::Collection(change.0)).await?)
            }
            Control::Account(change) => self.metadata().change_accounts_here(&change).await,
            Control::Shards(change) => self.metadata().change_shards_here(&change).await,
            Control::IsAlive(id) => Ok(self.transactions().is_transaction_alive(id)),
            Control::CheckOffset { first, user } => {
                self.transactions().check_offset(first, user).await
            }
            Control::AdvanceOffset(next, time) => self
                .transactions()
                .advance_offset(next, time.unwrap_or_default())
                .await
                .map(|()| true),
            Control::IsUnread(topic) => self.transactions().is_unread_here(topic).await,
            Control::CatchUp => self.metadata().catch_up().await.map(|()| true),
            Control::KillCursor(id, user) => self.queries().kill_on_this_node(id, user).await,
            Control::KillSessions { users, sessions } => {
                self.queries().kill_sessions_on_this_node(users, sessions).await.map(|()| true)
            }
        }
    }
}
