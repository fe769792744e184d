//! The consumer: reads records as they are produced, from partitions assigned manually or by a
//! consumer group.
//!
//! Read calls return prefetched records. In a group, one task per consumer ([`member`]) sends
//! heartbeats, acquires and revokes partitions, and commits offsets.
//!
//! A *membership* begins when the consumer joins the group and ends when the group removes it.
//! Offsets read in one membership are never committed in another. The next membership resumes from
//! the group's committed offsets, so its commits could move back behind such a stale offset.
//!
//! A record counts as processed when the next one is requested. Auto-commit runs periodically and
//! on revocation, and commits only processed records. After a crash, records may be redelivered but
//! are never skipped.
//!
//! - `builder`: settings
//! - this file: the consumer API
//! - `member`: group membership

mod builder;
mod member;

use crate::{
    admin,
    client::Client,
    error::{Error, Result},
    fetch::{Fetcher, Handle, reader::Reader, record::ConsumerRecord, record::RecordBatch},
    position::{Position, resolve},
};
pub use builder::ConsumerBuilder;
use builder::Settings;
use millpond_wire::messages::{
    Code, Failure, GroupHeartbeat, GroupHeartbeatReply, Kind, Position as OffsetEntry,
    TopicPartitions,
};
use serde::de::DeserializeOwned;
use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{sync::Notify, task::JoinHandle};
use tokio_stream::Stream;

/// A partition of a topic.
pub type TopicPartition = (Arc<str>, u32);

/// A change to a group member's assignment.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Rebalance<'a> {
    /// These partitions were added to the assignment.
    Assigned(&'a [TopicPartition]),
    /// These partitions were revoked. With auto-commit, their processed offsets have been
    /// committed.
    Revoked(&'a [TopicPartition]),
    /// The member was removed from the group. Other members may already be reading these
    /// partitions, and their offsets can no longer be committed.
    Lost(&'a [TopicPartition]),
}

struct State {
    owned: BTreeMap<TopicPartition, Arc<Handle>>,
    /// The subscribed topics.
    topics: Vec<String>,
    /// Whether the consumer is a group member or is joining.
    subscribed: bool,
    /// Member epoch from the last heartbeat; 0 while not a member.
    epoch: i64,
}

struct Shared {
    client: Client,
    settings: Settings,
    fetcher: Arc<Fetcher>,
    member_id: String,
    state: Mutex<State>,
    /// Wakes the member task when the subscription changes.
    wake: Notify,
    /// Number of ended memberships. Incremented once no more records of a membership can be
    /// delivered.
    memberships: AtomicU64,
    /// Serializes commits, so that an older one cannot overtake a newer one. Also held while
    /// fetching committed offsets, so that they reflect the last commit.
    committing: tokio::sync::Mutex<()>,
}

/// Reads records as they are produced. A [`Stream`] of records, which never ends by itself.
///
/// ```no_run
/// # async fn example(client: millpond_client::Client) -> millpond_client::Result<()> {
/// use millpond_client::OffsetReset;
///
/// let mut consumer = client
///     .consumer()
///     .group("billing")
///     .topics(["orders"])
///     .offset_reset(OffsetReset::Earliest)
///     .build()
///     .await?;
/// while let Some(record) = consumer.next().await {
///     let record = record?;
///     println!("{}-{}@{} {:?}", record.topic, record.partition, record.offset(), record.value());
/// }
/// consumer.close().await
/// # }
/// ```
pub struct Consumer {
    reader: Reader,
    shared: Arc<Shared>,
    member: Option<JoinHandle<()>>,
    /// The membership in which the last records were delivered, or a later one.
    read_membership: u64,
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer")
            .field("settings", &self.shared.settings)
            .field("assignment", &self.assignment())
            .finish_non_exhaustive()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.shared.fetcher.close();
        let Some(member) = self.member.take() else { return };
        member.abort();
        let shared = Arc::clone(&self.shared);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                // If leaving fails, the group removes the member when its session expires.
                let _ = shared.leave().await;
            });
        }
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumerRecord>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Requesting the next record marks the previous ones as processed.
        self.reader.mark_processed();
        self.read_membership = self.shared.membership();
        self.reader.poll_record(cx)
    }
}

impl Consumer {
    fn new(client: Client, settings: Settings) -> Self {
        let limits = settings.limits.clone();
        let fetcher = Arc::new(Fetcher::new(client.clone(), limits, settings.reset));
        let shared = Shared {
            member_id: client.backoff().random_id(),
            client,
            settings,
            fetcher: Arc::clone(&fetcher),
            state: Mutex::new(State {
                owned: BTreeMap::new(),
                topics: Vec::new(),
                subscribed: false,
                epoch: 0,
            }),
            wake: Notify::new(),
            memberships: AtomicU64::new(0),
            committing: tokio::sync::Mutex::new(()),
        };
        Self {
            reader: Reader::new(fetcher),
            shared: Arc::new(shared),
            member: None,
            read_membership: 0,
        }
    }

    /// Waits for the next record.
    ///
    /// An error does not end the stream: reading continues where possible. Returns `None` only
    /// after [`Consumer::close`] has started.
    pub async fn next(&mut self) -> Option<Result<ConsumerRecord>> {
        self.reader.mark_processed();
        poll_fn(|cx| {
            self.read_membership = self.shared.membership();
            self.reader.poll_record(cx)
        })
        .await
    }

    /// Waits for the next batch and returns it undecoded. A batch that [`Consumer::next`] has
    /// started is not returned again.
    pub async fn next_batch(&mut self) -> Option<Result<RecordBatch>> {
        self.reader.mark_processed();
        poll_fn(|cx| {
            self.read_membership = self.shared.membership();
            self.reader.poll_batch(cx)
        })
        .await
    }

    /// Returns the next record together with its value parsed as JSON.
    pub async fn next_json<T: DeserializeOwned>(&mut self) -> Option<Result<(T, ConsumerRecord)>> {
        let record = self.next().await?;
        Some(record.and_then(|record| Ok((record.json()?, record))))
    }

    /// Returns up to `max` records. Waits up to `timeout` for the first, then takes only buffered
    /// records.
    ///
    /// # Errors
    /// If an error occurs before the first record. Otherwise the records are returned and the error
    /// is deferred to a later call.
    pub async fn poll(&mut self, max: usize, timeout: Duration) -> Result<Vec<ConsumerRecord>> {
        let mut records = Vec::new();
        let Ok(first) = tokio::time::timeout(timeout, self.next()).await else {
            return Ok(records);
        };
        records.extend(first.transpose()?);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        while records.len() < max {
            match self.reader.poll_record(&mut cx) {
                Poll::Ready(Some(Ok(record))) => records.push(record),
                Poll::Ready(Some(Err(error))) => {
                    self.shared.fetcher.report_error(error);
                    break;
                }
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        Ok(records)
    }

    /// Subscribes to these topics as a group member, replacing the previous subscription. The
    /// server assigns the partitions.
    ///
    /// # Errors
    /// If the consumer has no group or has manually assigned partitions.
    pub fn subscribe<T: Into<String>>(
        &mut self,
        topics: impl IntoIterator<Item = T>,
    ) -> Result<()> {
        if self.shared.settings.group.is_none() {
            return Err(Error::Invalid(
                "a consumer without a group cannot subscribe: name a group, or assign partitions"
                    .into(),
            ));
        }
        let mut state = self.shared.lock();
        if self.member.is_none() && !state.owned.is_empty() {
            return Err(Error::Invalid(
                "a consumer with manually assigned partitions cannot also subscribe".into(),
            ));
        }
        state.topics = topics.into_iter().map(Into::into).collect();
        state.subscribed = true;
        drop(state);
        self.shared.wake.notify_one();
        if self.member.is_none() {
            self.member = Some(tokio::spawn(member::run(Arc::clone(&self.shared))));
        }
        Ok(())
    }

    /// Manually assigns additional partitions, starting at the given positions. The assignment is
    /// not exclusive.
    ///
    /// # Errors
    /// If a partition does not exist or the consumer has subscribed.
    pub async fn assign(&mut self, topic: &str, partitions: &[(u32, Position)]) -> Result<()> {
        if self.member.is_some() {
            return Err(Error::Invalid(
                "a subscribed consumer cannot assign partitions manually".into(),
            ));
        }
        self.shared.read_from(topic, partitions).await
    }

    /// Assigns all current partitions of a topic, starting at `position`.
    ///
    /// # Errors
    /// As [`Consumer::assign`].
    pub async fn assign_topic(&mut self, topic: &str, position: Position) -> Result<()> {
        let partitions = self.shared.client.refresh_topic(topic).await?.owners.len() as u32;
        let all: Vec<(u32, Position)> = (0..partitions).map(|p| (p, position)).collect();
        self.assign(topic, &all).await
    }

    /// Moves the read position of an assigned partition and drops its prefetched records.
    ///
    /// # Errors
    /// If the partition is not assigned or the position cannot be resolved.
    pub async fn seek(&mut self, topic: &str, partition: u32, position: Position) -> Result<()> {
        self.shared.owned(topic, partition)?;
        let offset = resolve(
            &self.shared.client,
            self.shared.settings.limits.isolation,
            topic,
            &[(partition, position)],
        )
        .await?[0];
        let owner = self.shared.client.topic(topic).await?.owners.get(partition as usize).cloned();
        // The partition may have been revoked during the lookup.
        let old = self.shared.owned(topic, partition)?;
        let owner = owner.ok_or_else(|| no_partition(topic, partition))?;
        self.shared.fetcher.remove(&old);
        let new = Handle::new(Arc::clone(&old.topic), old.topic_id, partition, offset);
        self.shared.lock().owned.insert((Arc::clone(&old.topic), partition), Arc::clone(&new));
        self.shared.fetcher.add([(new, owner, offset, None)]);
        Ok(())
    }

    /// Pauses a partition until [`Consumer::resume`].
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn pause(&mut self, topic: &str, partition: u32) -> Result<()> {
        self.shared.fetcher.pause(&self.shared.owned(topic, partition)?, true);
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn resume(&mut self, topic: &str, partition: u32) -> Result<()> {
        self.shared.fetcher.pause(&self.shared.owned(topic, partition)?, false);
        Ok(())
    }

    /// Returns the currently assigned partitions.
    #[must_use]
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.shared.lock().owned.keys().cloned().collect()
    }

    /// Returns the offset after the last delivered record of a partition, or `None` if it is not
    /// assigned.
    #[must_use]
    pub fn position(&self, topic: &str, partition: u32) -> Option<u64> {
        Some(self.shared.owned(topic, partition).ok()?.delivered())
    }

    /// Returns the total lag in records as of the latest fetches, or `None` while any partition's
    /// end offset is unknown.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        self.shared.lock().owned.values().map(|h| h.lag()).sum()
    }

    /// Commits the offsets of all records delivered so far. The commit is durable when this
    /// returns.
    ///
    /// # Errors
    /// If there is no group, or a partition was reassigned. Its records are then redelivered to the
    /// new owner.
    pub async fn commit(&self) -> Result<()> {
        let (membership, owned) = self.shared.owned_handles();
        self.shared.commit(membership, &owned, Handle::delivered).await
    }

    /// Commits explicit offsets, given as (topic, partition, next offset to read). They are assumed
    /// to belong to the most recently delivered records.
    ///
    /// # Errors
    /// As [`Consumer::commit`]. Also fails if the consumer was removed from the group since the
    /// last delivery, even if it has rejoined. The records are then redelivered.
    pub async fn commit_offsets(
        &self,
        offsets: impl IntoIterator<Item = (String, u32, u64)>,
    ) -> Result<()> {
        let to_entry = |(topic, partition, offset)| OffsetEntry {
            topic,
            partition,
            offset,
            ..OffsetEntry::default()
        };
        let _guard = self.shared.committing.lock().await;
        self.shared
            .send_commit(
                self.read_membership,
                &offsets.into_iter().map(to_entry).collect::<Vec<_>>(),
            )
            .await
    }

    /// Commits the delivered offsets if auto-commit is enabled, then leaves the group so that other
    /// members take over immediately.
    ///
    /// # Errors
    /// If committing or leaving fails. The consumer is closed regardless.
    pub async fn close(mut self) -> Result<()> {
        let member = self.member.take();
        let Some(task) = member else {
            let committed = if self.shared.auto_commits() { self.commit().await } else { Ok(()) };
            self.shared.fetcher.close();
            return committed;
        };
        task.abort();
        // Wait for the task to stop; its result does not matter.
        let _ = task.await;
        let committed = if self.shared.auto_commits() { self.commit().await } else { Ok(()) };
        self.shared.fetcher.close();
        committed.and(self.shared.leave().await)
    }
}

fn no_partition(topic: &str, partition: u32) -> Error {
    Error::Invalid(format!("there is no partition {topic}-{partition}"))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    fn owned(&self, topic: &str, partition: u32) -> Result<Arc<Handle>> {
        let state = self.lock();
        let found = state.owned.get(&(Arc::from(topic), partition)).cloned();
        found.ok_or_else(|| {
            Error::Invalid(format!(
                "partition {topic}-{partition} is not assigned to this consumer"
            ))
        })
    }

    /// Whether auto-commit is enabled.
    fn auto_commits(&self) -> bool {
        self.settings.group.is_some() && self.settings.auto_commit.is_some()
    }

    /// Returns the current membership number. Records delivered after this call never belong to an
    /// earlier one.
    fn membership(&self) -> u64 {
        self.memberships.load(Ordering::Acquire)
    }

    /// Returns the current membership number and the handles of the assigned partitions.
    fn owned_handles(&self) -> (u64, Vec<Arc<Handle>>) {
        let state = self.lock();
        (self.membership(), state.owned.values().cloned().collect())
    }

    async fn read_from(&self, topic: &str, partitions: &[(u32, Position)]) -> Result<()> {
        let meta = self.client.topic(topic).await?;
        let offsets =
            resolve(&self.client, self.settings.limits.isolation, topic, partitions).await?;
        let mut added = Vec::new();
        for ((partition, _), offset) in partitions.iter().zip(offsets) {
            let owner = meta
                .owners
                .get(*partition as usize)
                .ok_or_else(|| no_partition(topic, *partition))?;
            added.push((
                Handle::new(Arc::clone(&meta.name), meta.topic_id, *partition, offset),
                Arc::clone(owner),
                offset,
                None,
            ));
        }
        let mut state = self.lock();
        for (handle, ..) in &added {
            let old = state
                .owned
                .insert((Arc::clone(&handle.topic), handle.partition), Arc::clone(handle));
            old.iter().for_each(|old| self.fetcher.remove(old));
        }
        drop(state);
        self.fetcher.add(added);
        Ok(())
    }

    /// Commits the offsets that have advanced, for partitions assigned during `membership`.
    async fn commit(
        &self,
        membership: u64,
        handles: &[Arc<Handle>],
        position: fn(&Handle) -> u64,
    ) -> Result<()> {
        let _guard = self.committing.lock().await;
        let is_new = |h: &&Arc<Handle>| {
            let before = h.committed.load(Ordering::Acquire);
            before == u64::MAX || position(h) > before
        };
        let new: Vec<(&Arc<Handle>, u64)> =
            handles.iter().filter(is_new).map(|h| (h, position(h))).collect();
        let to_entry = |(h, offset): &(&Arc<Handle>, u64)| OffsetEntry {
            topic: h.topic.to_string(),
            partition: h.partition,
            offset: *offset,
            ..OffsetEntry::default()
        };
        self.send_commit(membership, &new.iter().map(to_entry).collect::<Vec<_>>()).await?;
        new.iter().for_each(|(h, offset)| h.committed.store(*offset, Ordering::Release));
        Ok(())
    }

    /// Sends a commit of offsets read during `membership`. The caller holds `committing`.
    async fn send_commit(&self, membership: u64, offsets: &[OffsetEntry]) -> Result<()> {
        let Some(group) = &self.settings.group else {
            return Err(Error::Invalid("a consumer without a group cannot commit offsets".into()));
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let (subscribed, epoch) = {
            let state = self.lock();
            (state.subscribed, state.epoch)
        };
        // Never fall back to committing as a non-member: an empty group would accept that, and its
        // offsets would change without this consumer noticing.
        if subscribed && (epoch == 0 || membership != self.membership()) {
            let message = format!(
                "this consumer is not, or no longer, the member of group {group} that read \
                 these records"
            );
            let failure = Failure::new(
                Code::UnknownMember,
                message,
                "keep reading: the records are redelivered from the last committed offset",
            );
            return Err(Error::refused(format!("committing offsets of group {group}"), failure));
        }
        let member = if subscribed { self.member_id.as_str() } else { "" };
        admin::commit(&self.client, group, member, epoch, offsets).await
    }

    /// Sends a group heartbeat.
    async fn heartbeat(&self, epoch: i64) -> Result<GroupHeartbeatReply> {
        let Some(group) = &self.settings.group else {
            return Err(Error::Invalid("a member without a group".into()));
        };
        let request = {
            let state = self.lock();
            let mut owned: BTreeMap<&Arc<str>, Vec<u32>> = BTreeMap::new();
            state
                .owned
                .keys()
                .for_each(|(topic, partition)| owned.entry(topic).or_default().push(*partition));
            GroupHeartbeat {
                group: group.clone(),
                member_id: self.member_id.clone(),
                member_epoch: epoch,
                topics: state.topics.clone(),
                owned: owned
                    .into_iter()
                    .map(|(t, partitions)| TopicPartitions { topic: t.to_string(), partitions })
                    .collect(),
                session_timeout_ms: self.settings.session_timeout.as_millis() as u32,
                client_id: self.client.client_id().to_owned(),
            }
        };
        let doing = format!("sending a heartbeat to group {group}");
        self.client
            .request(&doing, Kind::GroupHeartbeat, &request, crate::client::RetryPolicy::Always)
            .await
    }

    async fn leave(&self) -> Result<()> {
        if self.lock().epoch == 0 {
            return Ok(());
        }
        match self.heartbeat(-1).await {
            Err(error) if !member::is_membership_lost(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
