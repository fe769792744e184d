//! Consumer settings and their defaults.

use super::{Consumer, Rebalance};
use crate::{
    client::Client,
    error::{Error, Result},
    fetch::{Limits, OffsetReset, times::TimeRange},
    isolation::Isolation,
    position::Position,
};
use std::{fmt, sync::Arc, time::Duration};

type Listener = dyn Fn(Rebalance<'_>) + Send + Sync;

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) group: Option<String>,
    pub(super) reset: OffsetReset,
    pub(super) start: Option<Position>,
    pub(super) auto_commit: Option<Duration>,
    pub(super) session_timeout: Duration,
    pub(super) limits: Limits,
    pub(super) listener: Option<Arc<Listener>>,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("group", &self.group)
            .field("reset", &self.reset)
            .finish_non_exhaustive()
    }
}

/// Builder for a consumer. Created by [`Client::consumer`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build`"]
pub struct ConsumerBuilder {
    client: Client,
    topics: Vec<String>,
    settings: Settings,
}

impl Client {
    /// Returns a consumer builder.
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone())
    }
}

impl ConsumerBuilder {
    fn new(client: Client) -> Self {
        let limits = Limits {
            buffer_bytes: 32 * 1024 * 1024,
            part_bytes_max: 1024 * 1024,
            concurrency: 3,
            spread: false,
            wait: Duration::from_millis(500),
            replay: false,
            by_part: false,
            isolation: Isolation::default(),
            times: TimeRange::default(),
        };
        let settings = Settings {
            group: None,
            reset: OffsetReset::default(),
            start: None,
            auto_commit: Some(Duration::from_secs(5)),
            session_timeout: Duration::from_secs(45),
            limits,
            listener: None,
        };
        Self { client, topics: Vec::new(), settings }
    }

    /// Sets the consumer group. Its members share the partitions of their topics, and the server
    /// stores its committed offsets.
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.settings.group = Some(name.into());
        self
    }

    /// Adds topics to read. With a group the consumer subscribes to them; otherwise it reads all
    /// their current partitions.
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Sets the policy for offsets that are out of range. Default: [`OffsetReset::Latest`].
    pub fn offset_reset(mut self, reset: OffsetReset) -> Self {
        self.settings.reset = reset;
        self
    }

    /// Sets the start position for partitions without a committed offset. Default: follows
    /// [`ConsumerBuilder::offset_reset`].
    pub fn start(mut self, position: Position) -> Self {
        self.settings.start = Some(position);
        self
    }

    /// Sets the isolation level. Default: [`Isolation::ReadCommitted`] (Kafka's clients default to
    /// read-uncommitted).
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.settings.limits.isolation = isolation;
        self
    }

    /// Sets the auto-commit interval; `None` disables auto-commit. Default: every 5 s, and when a
    /// partition is revoked.
    pub fn auto_commit(mut self, every: Option<Duration>) -> Self {
        self.settings.auto_commit = every;
        self
    }

    /// Sets how long a member may miss heartbeats before it is removed from the group: 1 s to 30
    /// minutes. Default: 45 s.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.settings.session_timeout =
            timeout.clamp(Duration::from_secs(1), Duration::from_secs(1_800));
        self
    }

    /// Sets the size of the prefetch buffer in bytes. Each partition gets at least 128 KiB.
    /// Default: 32 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.settings.limits.buffer_bytes = bytes;
        self
    }

    /// Sets the maximum bytes per partition in one fetch: 64 KiB to 8 MiB. Default: 1 MiB.
    pub fn fetch_bytes(mut self, bytes: usize) -> Self {
        self.settings.limits.part_bytes_max = bytes.clamp(64 * 1024, 8 * 1024 * 1024);
        self
    }

    /// Sets how long the server may hold a fetch while there are no records, up to 60 s. Records
    /// are sent as soon as they arrive. Default: 500 ms.
    pub fn fetch_wait(mut self, wait: Duration) -> Self {
        self.settings.limits.wait = wait.min(Duration::from_secs(60));
        self
    }

    /// Sets a listener for assignment changes. It is called between heartbeats and must not block.
    pub fn on_rebalance(
        mut self,
        listener: impl Fn(Rebalance<'_>) + Send + Sync + 'static,
    ) -> Self {
        self.settings.listener = Some(Arc::new(listener));
        self
    }

    /// Builds the consumer. Without topics it reads nothing until [`Consumer::subscribe`] or
    /// [`Consumer::assign`].
    ///
    /// # Errors
    /// If there is no group and a topic does not exist. A group waits for topics to be created.
    pub async fn build(self) -> Result<Consumer> {
        let Self { client, topics, settings } = self;
        let start = match (settings.start, settings.reset) {
            (Some(position), _) => Some(position),
            (None, OffsetReset::Earliest) => Some(Position::Earliest),
            (None, OffsetReset::Latest) => Some(Position::Latest),
            (None, OffsetReset::Fail) => None,
        };
        let has_group = settings.group.is_some();
        let mut consumer = Consumer::new(client, Settings { start, ..settings });
        if topics.is_empty() {
            return Ok(consumer);
        }
        if has_group {
            consumer.subscribe(topics)?;
            return Ok(consumer);
        }
        let start = start.ok_or_else(|| {
            Error::Invalid(
                "a consumer without a group needs a start position or an offset reset policy"
                    .into(),
            )
        })?;
        for topic in topics {
            consumer.assign_topic(&topic, start).await?;
        }
        Ok(consumer)
    }
}
