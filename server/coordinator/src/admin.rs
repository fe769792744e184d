//! Administrative operations on consumer groups: list, describe, delete, and delete offsets.

use crate::{
    Coordinator, Part, Refused, classic, consumer, key,
    records::{self, PendingKey},
};
use millpond_metadata::keyed::Record;
use millpond_wire::messages::{
    DeleteGroup, DescribeGroup, DescribeGroupReply, GroupListing, GroupPosition, ListGroupsReply,
    Position, TopicPartitions,
};
use std::collections::BTreeSet;

impl Coordinator {
    /// Lists all groups by name, including those that have only committed offsets.
    #[must_use]
    pub fn list(&self) -> ListGroupsReply {
        let with_offsets = self.offsets.keys().filter(|name| self.has_offsets(name));
        let names: BTreeSet<&String> =
            self.classic.keys().chain(self.consumer.keys()).chain(with_offsets).collect();
        let listing = |name: &String| {
            let classic = self.classic.get(name);
            let classic = classic.map(classic::Group::protocol_type).unwrap_or_default().to_owned();
            GroupListing {
                group: name.clone(),
                state: self.state(name).into(),
                members: self.joined_members(name) as u32,
                classic,
                sort: self.group_type(name).into(),
            }
        };
        ListGroupsReply { groups: names.into_iter().map(listing).collect() }
    }

    /// Describes one group. Log start and end offsets are left at 0 for the node to fill in.
    pub fn describe(&self, request: &DescribeGroup) -> Result<DescribeGroupReply, Refused> {
        let classic = self.classic.get(&request.group);
        let consumer = self.consumer.get(&request.group);
        if classic.is_none() && consumer.is_none() && !self.has_offsets(&request.group) {
            return Err(Refused::UnknownGroup { group: request.group.clone() });
        }
        let position =
            |p: Position| GroupPosition { position: Some(p), ..GroupPosition::default() };
        let members = classic
            .iter()
            .flat_map(|g| g.infos())
            .chain(consumer.iter().flat_map(|g| self.consumer_infos(g)));
        Ok(DescribeGroupReply {
            group: request.group.clone(),
            state: self.state(&request.group).into(),
            epoch: classic
                .map(classic::Group::generation)
                .or_else(|| consumer.map(|g| g.epoch()))
                .unwrap_or(0),
            members: members.collect(),
            classic: classic.map(classic::Group::protocol_type).unwrap_or_default().to_owned(),
            offsets: self.readable_offsets(&request.group).map(position).collect(),
            sort: self.group_type(&request.group).into(),
        })
    }

    /// Deletes an empty group by returning tombstones for up to `max` of its committed offsets.
    ///
    /// The caller applies them and repeats the call until the group is unknown. A member may join
    /// between calls.
    pub fn delete(&mut self, request: &DeleteGroup, max: usize) -> Result<Vec<Record>, Refused> {
        let DeleteGroup { group } = request;
        let members = self.members_of(group);
        if members > 0 {
            return Err(Refused::NotEmpty { group: group.clone(), members });
        }
        let tombstones = self
            .offsets_of(group)
            .map(|(part, _)| records::write(&key(group, part), None))
            .chain(self.pending_tombstones(group, None));
        let tombstones: Vec<Record> = tombstones.take(max).collect();
        if tombstones.is_empty() && !self.forget_group(group) {
            return Err(Refused::UnknownGroup { group: group.clone() });
        }
        Ok(tombstones)
    }

    /// Deletes some committed offsets of a group.
    ///
    /// Returns the tombstones, and the topics that were skipped because a member subscribes to
    /// them. Fails if the group has members that are not consumers.
    pub fn delete_offsets(
        &mut self,
        group: &str,
        parts: &[TopicPartitions],
    ) -> Result<(Vec<Record>, BTreeSet<String>), Refused> {
        if !self.knows_group(group) {
            return Err(Refused::UnknownGroup { group: group.to_owned() });
        }
        if let Some(classic) = self
            .classic
            .get(group)
            .filter(|classic| !classic.members.is_empty() && !classic.has_consumers())
        {
            return Err(Refused::NotEmpty {
                group: group.to_owned(),
                members: classic.member_count(),
            });
        }
        let subscribed = self.subscribed(group);
        let offsets = self.offsets.get(group);
        let (mut records, mut stay) = (Vec::new(), BTreeSet::new());
        for TopicPartitions { topic, partitions } in parts {
            // If the subscriptions cannot be parsed, treat every topic as subscribed.
            if subscribed.as_ref().is_none_or(|topics| topics.contains(topic)) {
                stay.insert(topic.clone());
                continue;
            }
            for partition in partitions {
                let part = Part { topic: self.interned(topic), partition: *partition };
                if offsets.is_some_and(|offsets| offsets.contains_key(&part)) {
                    records.push(records::write(&key(group, &part), None));
                }
                records.extend(self.pending_tombstones(group, Some(&part)));
            }
        }
        if !records.is_empty() && !self.has_members(group) {
            // Remember the group for a while after its last offset, so that deleting the offsets
            // and then the group succeeds.
            self.note_emptied(group);
        }
        Ok((records, stay))
    }

    /// Returns tombstones for a group's pending transactional offsets, for one partition or for
    /// all.
    fn pending_tombstones<'a>(
        &'a self,
        group: &'a str,
        wanted: Option<&'a Part>,
    ) -> impl Iterator<Item = Record> + 'a {
        let pending = self.pending.get(group).into_iter().flat_map(|pending| pending.keys());
        pending.filter(move |(part, _)| wanted.is_none_or(|wanted| wanted == part)).map(
            move |(part, producer_id)| {
                let (topic, partition) = (part.topic.to_string(), part.partition);
                records::write_pending(
                    &PendingKey {
                        group: group.to_owned(),
                        topic,
                        partition,
                        producer_id: *producer_id,
                    },
                    None,
                )
            },
        )
    }

    /// Returns the name of the group's state.
    fn state(&self, group: &str) -> &'static str {
        match self.classic.get(group) {
            Some(classic) => classic.state(),
            None => self.consumer.get(group).map_or("empty", consumer::Group::state),
        }
    }

    /// Returns the name of the group's type.
    fn group_type(&self, group: &str) -> &'static str {
        match group {
            _ if self.is_native(group) => "native",
            _ if self.consumer.contains_key(group) => "consumer",
            _ if self.classic.contains_key(group) => "classic",
            _ => "",
        }
    }
}
