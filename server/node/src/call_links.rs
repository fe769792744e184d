//! The called end of a call link: one task for each request.

use crate::core::Core;
use bytes::BytesMut;
use millpond_calls::{CALL_BYTES, CallClass, Channel, HANDSHAKE_BYTES, Inbox, Message, accept};
use millpond_runtime::{ConnRead, NodeId, Rt, SchedulingClass, rt::timeout};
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
            let (core, channel) = (Rc::clone(self), Rc::downgrade(channel));
            self.rt.spawn("peer call", SchedulingClass::Serve, async move {
                let (body, permit) = match class.is_for_regions() {
                    true => core.home.respond(&core, class, request).await,
                    false => core.router.respond(request).await,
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
