//! Calls the routers of other nodes.

use crate::{
    error::Result,
    messages::{Call, Control},
    op::component,
};
use millpond_calls::{CallError, Destination};
use millpond_runtime::NodeId;
use millpond_shard::proto::{self, DecodeError, Field};

component! {
    /// The calls of other nodes.
    pub(crate) struct Calls uses {}
}

impl Calls<'_> {
    /// Executes a request on another node, once.
    pub(crate) async fn control(self, node: NodeId, request: Control) -> Result<bool> {
        let to = Destination { node, log_dir: 0 };
        self.until_deadline(async { self.call(to, Call::Control(request)).await? }).await
    }

    /// Executes a request on any node, once. On this node, `here` takes its place.
    pub(crate) async fn at_node(
        self,
        node: NodeId,
        request: Control,
        here: impl Future<Output = Result<bool>>,
    ) -> Result<bool> {
        if node == self.this_node() {
            self.until_deadline(here).await
        } else {
            self.control(node, request).await
        }
    }

    /// Calls another node. The caller accounts for the response's memory before its next await.
    pub(crate) async fn call<T: Field>(self, to: Destination, call: Call) -> Result<T, CallError> {
        let body = proto::encode(&call);
        let class = call.class(body.len());
        let address = || self.cluster().address_of(to.node, to.log_dir);
        let response = self.router.links.call(&self.router.rt, to, class, address, body).await?;
        proto::decode(&response.body).map_err(|error| CallError {
            node: to.node,
            why: error.to_string(),
            was_sent: !matches!(error, DecodeError::Refused(_)),
        })
    }
}
