//! Heartbeats of native clients, by which members join, stay and leave. Partition ownership is
//! handled in `group`.

use crate::{
    Coordinator, LEAVE, NAME_BYTES_MAX, Part, Refused, SESSION_MS_DEFAULT, SESSION_MS_MAX,
    SESSION_MS_MIN, TOPICS_PER_MEMBER_MAX, at_most, check_name,
    group::{self, Heartbeat},
    to_wire,
};
use millpond_wire::messages::{GroupHeartbeat, GroupHeartbeatReply};
use std::sync::Arc;

impl Coordinator {
    /// Handles a heartbeat. `host` is the client host, for display.
    pub fn heartbeat(
        &mut self,
        now_ms: u64,
        host: &str,
        request: &GroupHeartbeat,
    ) -> Result<GroupHeartbeatReply, Refused> {
        check_name("the group", &request.group)?;
        check_name("the member id", &request.member_id)?;
        if request.member_epoch == LEAVE {
            return Ok(self.leave(request));
        }
        let heartbeat = self.parse_heartbeat(host, request)?;
        if self.classic.contains_key(&request.group) || self.consumer.contains_key(&request.group) {
            return Err(Refused::WrongGroupType { group: request.group.clone() });
        }
        let known = self.groups.get(&request.group);
        if known.is_none_or(|g| !g.members.contains_key(&*request.member_id)) {
            if request.member_epoch != 0 {
                return Err(group::unknown(&request.group, &request.member_id));
            }
            self.check_capacity(&request.group)?;
        }
        if known.is_none_or(|g| g.would_grow(&heartbeat)) {
            self.check_memory(&request.group)?;
        }
        let mut next_epoch = self.last_epoch + 1;
        let group = self.groups.entry(request.group.clone()).or_default();
        let id = group.heartbeat(now_ms, heartbeat, &self.counts, &mut next_epoch)?;
        self.last_epoch = next_epoch - 1;
        let member = &group.members[&id];
        Ok(GroupHeartbeatReply {
            member_epoch: member.epoch,
            assigned: to_wire(&member.assigned),
            heartbeat_ms: group.heartbeat_ms(member) as u32,
        })
    }

    fn leave(&mut self, request: &GroupHeartbeat) -> GroupHeartbeatReply {
        // Leaving twice or after expiry succeeds, because the first response may have been lost.
        if let Some(group) = self.groups.get_mut(&request.group) {
            group.remove(&request.member_id, &self.counts);
            if group.members.is_empty() {
                self.groups.remove(&request.group);
                self.note_emptied(&request.group);
            }
        }
        GroupHeartbeatReply { member_epoch: LEAVE, assigned: Vec::new(), heartbeat_ms: 0 }
    }

    fn parse_heartbeat<'a>(
        &self,
        host: &'a str,
        request: &'a GroupHeartbeat,
    ) -> Result<Heartbeat<'a>, Refused> {
        at_most("topics of a member", request.topics.len(), TOPICS_PER_MEMBER_MAX)?;
        at_most("bytes of a client id", request.client_id.len(), NAME_BYTES_MAX)?;
        let timeout = if request.session_timeout_ms == 0 {
            SESSION_MS_DEFAULT
        } else {
            request.session_timeout_ms
        };
        if !(SESSION_MS_MIN..=SESSION_MS_MAX).contains(&timeout) {
            let must = format!("from {SESSION_MS_MIN} to {SESSION_MS_MAX}");
            return Err(Refused::Invalid {
                what: "session_timeout_ms",
                must,
                actual: timeout.to_string(),
            });
        }
        if request.member_epoch < 0 {
            let must = "0, -1 or an assigned epoch".into();
            return Err(Refused::Invalid {
                what: "member_epoch",
                must,
                actual: request.member_epoch.to_string(),
            });
        }
        for topic in &request.topics {
            check_name("a topic", topic)?;
        }
        let part = |topic: &Arc<str>, partition: &u32| Part {
            topic: Arc::clone(topic),
            partition: *partition,
        };
        let owned = request.owned.iter().flat_map(|t| {
            let topic = self.interned(&t.topic);
            t.partitions.iter().map(move |p| part(&topic, p))
        });
        Ok(Heartbeat {
            group: &request.group,
            member: &request.member_id,
            epoch: request.member_epoch,
            topics: request.topics.iter().map(|t| self.interned(t)).collect(),
            owned: owned.collect(),
            timeout_ms: u64::from(timeout),
            client_id: &request.client_id,
            host,
        })
    }
}
