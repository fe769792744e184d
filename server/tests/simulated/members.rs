//! Members of a native consumer group. Each advances the committed offsets of its assigned
//! partitions. An offset must never go back, despite member, coordinator or link failures.

use crate::{
    clients::Client,
    history::{SHARED, TOPIC},
    rpc::RequestError,
};
use millpond_runtime::Rt;
use millpond_wire::messages::{
    Code, CommitOffsets, CommitOffsetsReply, GroupHeartbeat, GroupHeartbeatReply, Kind, Position,
    TopicPartitions,
};
use std::collections::{BTreeMap, BTreeSet};

/// Number of members.
pub(crate) const MEMBERS: usize = 3;
/// Session timeout, in ms.
const SESSION_MS: u32 = 3_000;

pub(crate) struct Member {
    client: Client,
    id: String,
    /// Member epoch; 0 while not in the group.
    epoch: i64,
    /// Its partitions, and the position of each.
    owned: BTreeMap<u32, u64>,
    commits: u64,
}

impl Member {
    pub(crate) fn new(client: Client, number: usize) -> Self {
        Self {
            client,
            id: format!("member-{number}"),
            epoch: 0,
            owned: BTreeMap::new(),
            commits: 0,
        }
    }

    /// Sends heartbeats and commits for the whole run, occasionally leaving and rejoining.
    pub(crate) async fn run(mut self) {
        loop {
            self.client.pause(300).await;
            if self.epoch != 0 && self.client.rt.rand().is_multiple_of(40) {
                self.leave().await;
                continue;
            }
            match self.heartbeat(self.epoch).await {
                Ok(reply) => self.reconcile(reply).await,
                Err(error) => self.fail(error).await,
            }
            for partition in self.owned.keys().copied().collect::<Vec<_>>() {
                if self.client.rt.rand().is_multiple_of(2) {
                    self.commit_next(partition).await;
                }
            }
        }
    }

    async fn heartbeat(&self, member_epoch: i64) -> Result<GroupHeartbeatReply, RequestError> {
        let owned = vec![TopicPartitions {
            topic: TOPIC.into(),
            partitions: self.owned.keys().copied().collect(),
        }];
        let request = GroupHeartbeat {
            group: SHARED.into(),
            member_id: self.id.clone(),
            member_epoch,
            topics: vec![TOPIC.into()],
            owned,
            session_timeout_ms: SESSION_MS,
            ..GroupHeartbeat::default()
        };
        self.client.call(Kind::GroupHeartbeat, &request, &[]).await.map(|(reply, _)| reply)
    }

    async fn leave(&mut self) {
        // Drop the membership whether or not the coordinator receives the request.
        let left = self.heartbeat(-1).await;
        self.reset();
        match left {
            Ok(_) => self.client.history.mark("members left"),
            Err(error) => self.fail(error).await,
        }
    }

    /// Applies the assignment in a heartbeat response.
    async fn reconcile(&mut self, reply: GroupHeartbeatReply) {
        if self.epoch == 0 {
            self.client.history.mark("members joined");
        }
        self.epoch = reply.member_epoch;
        let wanted: BTreeSet<u32> =
            reply.assigned.iter().flat_map(|of| of.partitions.iter().copied()).collect();
        self.owned.retain(|partition, _| wanted.contains(partition));
        for partition in wanted {
            if !self.owned.contains_key(&partition)
                && let Some(position) = self.client.shared_offset(partition).await
            {
                self.owned.insert(partition, position);
            }
        }
    }

    fn reset(&mut self) {
        self.epoch = 0;
        self.owned.clear();
    }

    /// Resets the member if it was evicted or fenced; otherwise backs off.
    async fn fail(&mut self, error: RequestError) {
        match &error {
            RequestError::Refused(failure)
                if [Code::UnknownMember, Code::FencedMember].contains(&failure.code()) =>
            {
                self.client.history.mark("members that were forgotten, or fenced");
                self.reset();
            }
            _ => self.client.back_off(error).await,
        }
    }

    /// Commits the next offset, retrying until it is acknowledged or the member is evicted.
    async fn commit_next(&mut self, partition: u32) {
        self.commits += 1;
        while let Some(position) = self.owned.get(&partition).copied() {
            let next = position + 1;
            self.client.history.shared.borrow_mut()[partition as usize].record_sent(next);
            let request = CommitOffsets {
                group: SHARED.into(),
                member_id: self.id.clone(),
                member_epoch: self.epoch,
                offsets: vec![Position {
                    topic: TOPIC.into(),
                    partition,
                    offset: next,
                    ..Position::default()
                }],
                sequence: self.commits,
                ..CommitOffsets::default()
            };
            let result: Result<(CommitOffsetsReply, _), _> =
                self.client.call(Kind::CommitOffsets, &request, &[]).await;
            let failed = result.map(|(reply, _)| {
                reply.failures.into_iter().next().and_then(|failed| failed.failure)
            });
            match failed {
                Ok(None) => {
                    self.client.history.mark("offsets committed by members");
                    self.client.history.shared.borrow_mut()[partition as usize].record_acked(next);
                    self.owned.insert(partition, next);
                    return;
                }
                Ok(Some(failure)) => {
                    let error = self.client.on_failure(failure);
                    self.fail(error).await;
                }
                Err(error) => self.fail(error).await,
            }
        }
    }
}
