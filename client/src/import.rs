//! Imports the batches of another log, at the offsets that they have there.

use crate::{
    client::{Client, ConnKind, RetryPolicy, RetryState, decode_response},
    error::{Error, Result},
};
use bytes::Bytes;
use millpond_wire::messages::{Import, Kind, ProduceReply};
use std::time::Duration;

impl Client {
    /// Appends record batches to a topic with the setting `import.only`, and returns once they are
    /// committed. [`Import`] has the rules. Together they must fit into one frame.
    ///
    /// # Errors
    /// If the topic takes no imports, a batch is invalid, or the log does not reach `request.from`.
    pub async fn import(&self, request: &Import, batches: &[Bytes]) -> Result<()> {
        let doing = format!("importing into {}-{}", request.topic, request.partition);
        let mut tries = RetryState::new(&doing, self.api_timeout(), RetryPolicy::Always);
        while let Err(error) = self.try_import(&doing, request, batches).await {
            self.forget_topic(&request.topic);
            self.wait_before_retry(&mut tries, error).await?;
        }
        Ok(())
    }

    async fn try_import(&self, doing: &str, request: &Import, batches: &[Bytes]) -> Result<()> {
        let topic = self.topic(&request.topic).await?;
        let owner = topic.owners.get(request.partition as usize);
        let owner = owner.ok_or_else(|| Error::Invalid(format!("{doing}: no such partition")))?;
        let conn = self.conn(owner, ConnKind::Produce);
        let replied = conn.call(Kind::Import, request, batches, Duration::ZERO).await;
        let reply: ProduceReply =
            decode_response(doing, &replied.map_err(|broken| broken.error(doing))?)?;
        tokio::time::sleep(Duration::from_millis(reply.throttle_ms.into())).await;
        let failure = reply.results.into_iter().find_map(|result| result.failure);
        failure.map_or(Ok(()), |failure| Err(Error::refused(doing, failure)))
    }
}
