//! Consumer group membership: reports the owned partitions in heartbeats and reconciles them with
//! the server's assignment.
//!
//! ```text
//!   heartbeat -> assignment -> revoked partitions: stop, commit, heartbeat immediately
//!                           -> new partitions: fetch from the committed offset or start position
//! ```
//!
//! A partition is revoked before another member receives it, so the next owner sees the committed
//! offset. An unknown or fenced member immediately stops reading and rejoins with the same id.

use super::{Rebalance, Shared, TopicPartition};
use crate::{
    client::RetryPolicy,
    error::{Error, Result},
    fetch::Handle,
    position::resolve,
};
use millpond_wire::messages::{Code, FetchOffsets, FetchOffsetsReply, Kind, TopicPartitions};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Delay before the next heartbeat after one has failed despite retries.
const HEARTBEAT_BACKOFF: Duration = Duration::from_secs(1);

/// Whether the server rejected this member as unknown or fenced.
pub(super) fn is_membership_lost(error: &Error) -> bool {
    matches!(error.code(), Some(Code::UnknownMember | Code::FencedMember | Code::UnknownGroup))
}

pub(super) async fn run(shared: Arc<Shared>) {
    let mut commit_at = shared.settings.auto_commit.map(|every| Instant::now() + every);
    loop {
        let epoch = shared.lock().epoch;
        let wait = match shared.heartbeat(epoch).await {
            Ok(reply) => {
                shared.lock().epoch = reply.member_epoch;
                let revoked_any = shared.reconcile(&reply.assigned).await;
                if revoked_any {
                    Duration::ZERO
                } else {
                    Duration::from_millis(u64::from(reply.heartbeat_ms.clamp(10, 60_000)))
                }
            }
            Err(error) if is_membership_lost(&error) => {
                shared.lose_all();
                // Back off after a rejected join to avoid a retry storm.
                if epoch == 0 { HEARTBEAT_BACKOFF } else { Duration::ZERO }
            }
            Err(error) => {
                // Heartbeats failed for the whole API timeout, so the partitions may have been
                // reassigned.
                shared.lose_all();
                shared.fetcher.report_error(error);
                HEARTBEAT_BACKOFF
            }
        };
        let next = Instant::now() + wait;
        if let (Some(at), Some(every)) = (commit_at, shared.settings.auto_commit)
            && at <= Instant::now()
        {
            commit_at = Some(Instant::now() + every);
            let (_, owned) = shared.owned_handles();
            shared.commit_processed(&owned).await;
        }
        tokio::select! {
            () = tokio::time::sleep_until(next.into()) => {}
            () = shared.wake.notified() => {}
        }
    }
}

impl Shared {
    fn notify_listener(&self, change: Rebalance<'_>) {
        if let Some(listener) = &self.settings.listener {
            listener(change);
        }
    }

    /// Commits the processed offsets and reports a failure to the reader.
    async fn commit_processed(&self, handles: &[Arc<Handle>]) {
        // Heartbeats must continue, so a slow commit times out and the next commit covers its
        // offsets. Only this task ends a membership.
        let committing = self.commit(self.membership(), handles, Handle::processed);
        match timeout(self.settings.session_timeout / 3, committing).await {
            Ok(Ok(())) => {}
            // The next heartbeat gets the same error, and reading restarts from the last committed
            // offsets.
            Ok(Err(error)) if is_membership_lost(&error) => {}
            Ok(Err(error)) => self.fetcher.report_error(error),
            Err(_) => {
                tracing::warn!(group = self.settings.group, "offset commit timed out, will retry")
            }
        }
    }

    /// Revokes and acquires partitions to match the assignment. Returns true if any was revoked,
    /// which requires an immediate heartbeat.
    async fn reconcile(&self, assigned: &[TopicPartitions]) -> bool {
        let mut wanted: BTreeSet<TopicPartition> = BTreeSet::new();
        for topic in assigned {
            let name: Arc<str> = topic.topic.as_str().into();
            wanted.extend(topic.partitions.iter().map(|p| (Arc::clone(&name), *p)));
        }
        let revoked: Vec<(TopicPartition, Arc<Handle>)> = {
            let mut state = self.lock();
            state.owned.extract_if(.., |part, _| !wanted.contains(part)).collect()
        };
        if !revoked.is_empty() {
            let (parts, handles): (Vec<_>, Vec<_>) = revoked.into_iter().unzip();
            handles.iter().for_each(|h| self.fetcher.remove(h));
            if self.auto_commits() {
                self.commit_processed(&handles).await;
            }
            self.notify_listener(Rebalance::Revoked(&parts));
            // Acknowledge the revocation first. New partitions are acquired after the next
            // heartbeat.
            return true;
        }
        let new: Vec<TopicPartition> = {
            let state = self.lock();
            wanted.into_iter().filter(|part| !state.owned.contains_key(part)).collect()
        };
        if new.is_empty() {
            return false;
        }
        match timeout(self.settings.session_timeout / 3, self.acquire(&new)).await {
            Ok(Ok(())) => self.notify_listener(Rebalance::Assigned(&new)),
            // The partitions stay assigned, so this is retried after the next heartbeat.
            Ok(Err(error)) => self.fetcher.report_error(error),
            Err(_) => tracing::warn!(
                group = self.settings.group,
                "fetching committed offsets timed out, will retry"
            ),
        }
        false
    }

    /// Starts reading partitions from the group's committed offsets.
    async fn acquire(&self, new: &[TopicPartition]) -> Result<()> {
        // A commit from an earlier membership may still be in flight. Wait for it to succeed or
        // fail before fetching the committed offsets.
        let _guard = self.committing.lock().await;
        let mut topics: BTreeMap<&Arc<str>, Vec<u32>> = BTreeMap::new();
        new.iter().for_each(|(topic, partition)| topics.entry(topic).or_default().push(*partition));
        let committed = self.committed(&topics).await?;
        let mut added = Vec::new();
        for (topic, partitions) in topics {
            let mut meta = self.client.topic(topic).await?;
            if partitions.iter().any(|p| *p as usize >= meta.owners.len()) {
                meta = self.client.refresh_topic(topic).await?;
            }
            let fresh: Vec<u32> = partitions
                .iter()
                .copied()
                .filter(|p| !committed.contains_key(&(topic.to_string(), *p)))
                .collect();
            let starts = self.start_offsets(topic, &fresh).await?;
            for partition in partitions {
                let Some(owner) = meta.owners.get(partition as usize) else {
                    return Err(super::no_partition(topic, partition));
                };
                let committed_offset = committed.get(&(topic.to_string(), partition)).copied();
                let Some(offset) = committed_offset.or_else(|| starts.get(&partition).copied())
                else {
                    continue;
                };
                let handle = Handle::new(Arc::clone(topic), meta.topic_id, partition, offset);
                handle.committed.store(committed_offset.unwrap_or(u64::MAX), Ordering::Release);
                added.push((handle, Arc::clone(owner), offset, None));
            }
        }
        let mut state = self.lock();
        for (handle, ..) in &added {
            state.owned.insert((Arc::clone(&handle.topic), handle.partition), Arc::clone(handle));
        }
        drop(state);
        self.fetcher.add(added);
        Ok(())
    }

    async fn committed(
        &self,
        topics: &BTreeMap<&Arc<str>, Vec<u32>>,
    ) -> Result<HashMap<(String, u32), u64>> {
        let group = self.settings.group.clone().unwrap_or_default();
        let doing = format!("fetching committed offsets of group {group}");
        let requested = topics.iter().map(|(t, partitions)| TopicPartitions {
            topic: t.to_string(),
            partitions: partitions.clone(),
        });
        let request = FetchOffsets { group, partitions: requested.collect() };
        let reply: FetchOffsetsReply =
            self.client.request(&doing, Kind::FetchOffsets, &request, RetryPolicy::Always).await?;
        Ok(reply.offsets.into_iter().map(|p| ((p.topic, p.partition), p.offset)).collect())
    }

    /// Resolves the start offsets of partitions without a committed offset.
    async fn start_offsets(&self, topic: &Arc<str>, fresh: &[u32]) -> Result<HashMap<u32, u64>> {
        let Some(first) = fresh.first() else { return Ok(HashMap::new()) };
        let Some(start) = self.settings.start else {
            let why = "no committed offset".to_owned();
            return Err(Error::NoPosition { topic: topic.to_string(), partition: *first, why });
        };
        let requested: Vec<_> = fresh.iter().map(|p| (*p, start)).collect();
        Ok(fresh
            .iter()
            .copied()
            .zip(resolve(&self.client, self.settings.limits.isolation, topic, &requested).await?)
            .collect())
    }

    /// Drops all partitions and ends the membership, because the server may have reassigned them.
    fn lose_all(&self) {
        let lost = {
            let mut state = self.lock();
            state.epoch = 0;
            std::mem::take(&mut state.owned)
        };
        lost.values().for_each(|h| self.fetcher.remove(h));
        // No more records of these partitions are delivered after this point.
        self.memberships.fetch_add(1, Ordering::AcqRel);
        if lost.is_empty() {
            return;
        }
        let parts: Vec<TopicPartition> = lost.into_keys().collect();
        self.notify_listener(Rebalance::Lost(&parts));
    }
}
