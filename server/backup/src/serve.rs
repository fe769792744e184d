//! Executes the calls of other nodes.

use crate::{
    admin, calls,
    messages::{Call, Encoded, Reply},
};
use millpond_node::Core;
use millpond_runtime::LocalBoxFuture;
use millpond_shard::proto;
use millpond_wire::messages::{Code, Failure, Opaque};
use std::rc::Rc;

/// Responds to a request of the kind `Backup`, which only a node may send.
pub fn respond(core: &Rc<Core>, request: Opaque) -> LocalBoxFuture<'_, Result<Opaque, Failure>> {
    Box::pin(async move {
        let unknown = |why: proto::DecodeError| {
            Failure::new(Code::BadRequest, why.to_string(), "upgrade this node")
        };
        let reply = match proto::decode(&request.body).map_err(unknown)? {
            Call::Cores(step) => calls::on_cores(core, &step).await?,
            Call::Admin(request) => admin::execute_here(core, request).await?,
            Call::Offsets(Encoded(commit)) => {
                core.advance_offsets(commit.group, commit.offsets, 0).await?;
                Reply::default()
            }
        };
        Ok(Opaque { body: proto::encode(&reply) })
    })
}
