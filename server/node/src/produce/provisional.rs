//! The first batch for a topic that was created automatically.
//!
//! Kafka's consumers create topics too, so a collection may replace such a topic while it is empty.
//! The catalog decides between a producer and a collection: no batch is appended until a committed
//! change has made the topic permanent. A node with a stale catalog can only refuse too much.

use crate::{
    core::{Core, partitions::Route},
    meta::Change,
};
use millpond_partition::NodeError;
use millpond_runtime::rt::timeout;
use millpond_wire::messages::{AlterTopic, Kind, TopicReply};
use std::{rc::Rc, time::Duration};

/// How long a batch waits for the catalog before its producer has to retry.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Makes a topic permanent. Returns the route that its name has afterwards, which is a
    /// collection's if that came first. Fails with a retriable error if it is still provisional.
    pub async fn make_permanent(
        self: &Rc<Self>,
        topic: &str,
    ) -> Result<Option<Rc<Route>>, NodeError> {
        let request = AlterTopic { name: topic.to_owned(), ..AlterTopic::default() };
        let change = async {
            let here = self.change(Change::Alter(request.clone())).await;
            self.peers
                .or_forward(Kind::AlterTopic, &request, here.map(|_| TopicReply::default()))
                .await?;
            self.catch_up().await
        };
        let outcome = timeout(&self.rt, CHANGE_TIMEOUT, change).await;
        match self.route(topic) {
            Some(route) if route.provisional => {
                tracing::debug!(topic, ?outcome, "failed to make a provisional topic permanent");
                Err(NodeError::CatchingUp)
            }
            route => Ok(route),
        }
    }
}
