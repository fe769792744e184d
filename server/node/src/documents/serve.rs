//! The called end of a call link: one task for each request.

use super::{
    Caller, Documents,
    error::Result,
    messages::{Call, Control},
    reservation::Reservation,
};
use crate::{core::Core, meta::Change};
use bytes::{Bytes, BytesMut};
use millpond_calls::{CALL_BYTES, CallClass, Channel, HANDSHAKE_BYTES, Inbox, Message, accept};
use millpond_resources::MemoryPermit;
use millpond_runtime::{ConnRead, NodeId, Rt, SchedulingClass, rt::timeout};
use millpond_shard::{
    Error as ShardError, ErrorKind, Operation, Request, Response, ShardId, proto,
};
use std::{convert::Infallible, rc::Rc, time::Duration};

/// Time within which the rest of a handshake must arrive.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Executes the requests of a call link until it ends, and returns the reason. `received` holds
    /// its first bytes. The caller has authenticated the peer, and runs [`Channel::send_to`].
    pub async fn serve_call_link(
        self: &Rc<Self>,
        channel: &Rc<Channel>,
        socket: &mut impl ConnRead,
        received: BytesMut,
    ) -> String {
        let mut inbox = Inbox::new(channel, socket, received);
        let Ok(Ok(first)) =
            timeout(&self.rt, HANDSHAKE_TIMEOUT, inbox.bytes(HANDSHAKE_BYTES)).await
        else {
            return "it sent no handshake".into();
        };
        let (cluster, node) = (self.identity.cluster_id, NodeId(self.identity.node_id));
        let class = match accept(&first, cluster, node) {
            Ok(class) => class,
            Err(why) => return why,
        };
        let stalled = async { Err(channel.keep_alive(&self.rt).await) };
        let Err(why) =
            futures_lite::future::or(stalled, self.receive_calls(class, channel, inbox)).await;
        why
    }

    async fn receive_calls(
        self: &Rc<Self>,
        class: CallClass,
        channel: &Rc<Channel>,
        mut inbox: Inbox<'_, impl ConnRead>,
    ) -> Result<Infallible, String> {
        loop {
            let head = inbox.next_head().await?;
            let pool = self.router.serving.requests(class);
            let request_permit = pool.take(head.body_bytes + CALL_BYTES).await;
            let request = inbox.bytes(head.body_bytes).await?;
            let call = (!class.is_for_regions()).then(|| proto::decode(&request));
            let (core, channel) = (Rc::clone(self), Rc::downgrade(channel));
            self.rt.spawn("peer call", SchedulingClass::Serve, async move {
                let (body, permit) = match call {
                    Some(Ok(call)) => core.documents(&Caller::default()).respond(call).await,
                    Some(Err(error)) => (proto::refusal(&error), None),
                    None => Box::pin(core.respond_for_regions(class, request)).await,
                };
                if let Some(channel) = channel.upgrade() {
                    channel.push(Message {
                        id: head.id,
                        body,
                        permit: permit.or(Some(request_permit)),
                    });
                }
            });
            self.rt.yield_if_needed().await;
        }
    }
}

impl Documents<'_> {
    /// Returns the encoded response and, if that is large, its memory.
    async fn respond(self, call: Call) -> (Bytes, Option<MemoryPermit>) {
        match call {
            Call::Shard(shard, request) => self.respond_for_shard(shard, request).await,
            Call::GetMore(request) => {
                let batch = Box::pin(self.get_more_on_this_node(request)).await;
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
        let mut memory = Reservation::new(self.core.router.serving.responses());
        if matches!(request.operation, Operation::Write(_)) {
            let mut body = proto::encode(&self.core.execute_on_this_node(shard, request).await);
            if memory.cover(body.len(), self.charge()).await.is_err() {
                let kind =
                    ErrorKind::Unavailable("its leader has no memory for the response".into());
                body = proto::encode(&Err::<Response, _>(ShardError { kind, maybe_applied: true }));
            }
            return (body, memory.into_permit());
        }
        loop {
            let body = proto::encode(&self.core.execute_on_this_node(shard, request.clone()).await);
            let bytes = body.len();
            if memory.try_cover(bytes) {
                return (body, memory.into_permit());
            }
            drop(body);
            memory.wait_for(bytes).await;
        }
    }

    pub(super) async fn execute_control(self, request: Control) -> Result<bool> {
        match request {
            Control::Change(change) => {
                Ok(self.core.change(Change::Collection(change.0)).await?.changed)
            }
            Control::Account(change) => self.change_accounts_here(&change).await,
            Control::IsAlive(id) => Ok(self.is_transaction_alive(id)),
            Control::CheckOffset { first, user } => self.check_offset(first, user).await,
            Control::AdvanceOffset(next) => self.advance_offset(next).await.map(|()| true),
            Control::IsUnread(topic) => self.is_unread_here(topic).await,
            Control::CatchUp => self.catch_up().await.map(|()| true),
            Control::KillCursor(id, user) => self.kill_on_this_node(id, user).await,
            Control::KillSessions { users, sessions } => {
                self.kill_sessions_on_this_node(users, sessions).await.map(|()| true)
            }
        }
    }
}
