//! Committed offsets of consumer groups: OffsetCommit, OffsetFetch and OffsetDelete.

use super::{codes, decoded, epochs, groups, limits::ResponseBudget, respond, text};
use crate::{Frontend, conn::Conn, limits::COMMITTED_OFFSET_BYTES};
use bytes::Bytes;
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
    offset_commit_request::OffsetCommitRequestPartition,
    offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
    offset_delete_request::OffsetDeleteRequestPartition,
    offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
    offset_fetch_request::OffsetFetchRequestGroup,
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
        OffsetFetchResponseTopic, OffsetFetchResponseTopics,
    },
};
use millpond_coordinator::{
    METADATA_BYTES_MAX, METADATA_PER_COMMIT_BYTES_MAX, OFFSETS_PER_COMMIT_MAX, classic::MemberRef,
};
use millpond_kafka::{Request, StrBytes, WireError};
use millpond_metadata::security::acl::{Operation, ResourceType};
use millpond_wire::messages::{CommitOffsetsReply, Position, TopicPartitions};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// From this version on OffsetCommit has a code for groups that are not known.
const GROUP_NOT_FOUND_SINCE: i16 = 9;
/// First OffsetFetch version that includes leader epochs.
const EPOCHS_SINCE: i16 = 5;

/// Handles OffsetCommit and responds once the offsets are durable. Large commits are split into
/// several batches.
pub(super) async fn commit(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: OffsetCommitRequest = decoded(request)?;
    let sender = groups::member_ref(
        &req.group_id,
        &req.member_id,
        req.group_instance_id.as_ref(),
        req.generation_id_or_member_epoch,
    );
    // Versions 2 to 4 can specify a retention time.
    let retention_ms = Some(req.retention_time_ms).filter(|retention_ms| *retention_ms != -1);
    let options = CommitOptions {
        sender,
        retention_ms,
        knows_group_not_found: request.header.version >= GROUP_NOT_FOUND_SINCE,
    };
    // By topic and partition, in the order of the request.
    let mut codes: Vec<i16> = Vec::new();
    let (mut some, mut metadata) = (Chunk::default(), 0);
    let refusal = match groups::may_read(frontend, conn, &req.group_id) {
        true => groups::check_share(frontend, conn, &req.group_id).await.err(),
        false => Some(codes::GROUP_AUTHORIZATION_FAILED),
    };
    let denied =
        frontend.denied(conn, Operation::Read, req.topics.iter().map(|topic| topic.name.as_str()));
    for topic in &req.topics {
        for p in &topic.partitions {
            let number = codes.len();
            codes.push(codes::NONE);
            let denied =
                denied.contains(topic.name.as_str()).then_some(codes::TOPIC_AUTHORIZATION_FAILED);
            match refusal.or(denied).map_or_else(|| position(&topic.name, p), Err) {
                Err(code) => codes[number] = code,
                Ok(position) => {
                    if some.offsets.len() == OFFSETS_PER_COMMIT_MAX
                        || metadata + position.metadata.len() > METADATA_PER_COMMIT_BYTES_MAX
                    {
                        std::mem::take(&mut some).commit(frontend, &options, &mut codes).await;
                        metadata = 0;
                    }
                    metadata += position.metadata.len();
                    some.numbers.push(number);
                    some.offsets.push(position);
                }
            }
        }
    }
    if refusal.is_none() {
        some.commit(frontend, &options, &mut codes).await;
    }
    let mut codes = codes.into_iter();
    let mut partition = |p: &OffsetCommitRequestPartition| {
        let code = codes.next().unwrap_or(codes::NONE);
        OffsetCommitResponsePartition::default()
            .with_partition_index(p.partition_index)
            .with_error_code(code)
    };
    let topics = req.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(&mut partition).collect();
        OffsetCommitResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions)
    });
    respond(request, &OffsetCommitResponse::default().with_topics(topics.collect()))
}

/// The committing member and the options of its request.
struct CommitOptions {
    sender: MemberRef,
    retention_ms: Option<i64>,
    knows_group_not_found: bool,
}

/// One batch of a commit's offsets, with their indexes in the request.
#[derive(Default)]
struct Chunk {
    numbers: Vec<usize>,
    offsets: Vec<Position>,
}

impl Chunk {
    async fn commit(self, frontend: &Rc<Frontend>, options: &CommitOptions, codes: &mut [i16]) {
        // An empty commit is validated too.
        let kept = groups::outcome(
            frontend
                .core
                .commit_group(options.sender.clone(), self.offsets, options.retention_ms)
                .await,
        );
        let kept = match kept {
            Err(codes::GROUP_ID_NOT_FOUND) if !options.knows_group_not_found => {
                Err(codes::ILLEGAL_GENERATION)
            }
            kept => kept,
        };
        fill_codes(&self.numbers, kept, codes);
    }
}

/// Stores the error codes of a commit in `codes`, at the request indexes `numbers`.
pub(super) fn fill_codes(
    numbers: &[usize],
    kept: Result<CommitOffsetsReply, i16>,
    codes: &mut [i16],
) {
    match kept {
        Err(code) => numbers.iter().for_each(|number| codes[*number] = code),
        Ok(reply) => {
            for failed in reply.failures {
                if let (Some(number), Some(failure)) =
                    (numbers.get(failed.position as usize), &failed.failure)
                {
                    codes[*number] = codes::of_coordinator(failure);
                }
            }
        }
    }
}

fn position(topic: &str, p: &OffsetCommitRequestPartition) -> Result<Position, i16> {
    checked(
        topic,
        p.partition_index,
        p.committed_offset,
        p.committed_leader_epoch,
        p.committed_metadata.as_ref(),
    )
}

/// Validates and converts an offset to commit.
pub(super) fn checked(
    topic: &str,
    partition: i32,
    offset: i64,
    epoch: i32,
    metadata: Option<&StrBytes>,
) -> Result<Position, i16> {
    let metadata = metadata.map(ToString::to_string).unwrap_or_default();
    if metadata.len() > METADATA_BYTES_MAX {
        return Err(codes::OFFSET_METADATA_TOO_LARGE);
    }
    let partition = u32::try_from(partition).map_err(|_| codes::UNKNOWN_TOPIC_OR_PARTITION)?;
    // Negative offsets are kept, too: clients commit -1 and -2 to reset a group.
    Ok(Position {
        topic: topic.to_owned(),
        partition,
        offset: offset as u64,
        metadata,
        leader_epoch: epochs::from_wire(epoch),
    })
}

/// The partitions requested for one group; `None` for all.
type RequestedPartitions = Option<Vec<(TopicName, Vec<i32>)>>;

/// One partition of an OffsetFetch response. Offset and epoch are -1 if nothing is committed.
struct FetchedOffset {
    partition: i32,
    offset: i64,
    epoch: i32,
    metadata: StrBytes,
    code: i16,
}

/// Estimates the memory of a response, in bytes, from the listed partitions or else the largest
/// group.
pub(super) fn estimate_memory(frontend: &Frontend, request: &Request) -> usize {
    let Ok(req) = decoded::<OffsetFetchRequest>(request) else { return 0 };
    let everything = frontend.core.coordinators.largest_group();
    let named = req
        .topics
        .as_ref()
        .map_or(everything, |topics| topics.iter().map(|t| t.partition_indexes.len()).sum());
    let of = |group: &OffsetFetchRequestGroup| {
        group
            .topics
            .as_ref()
            .map_or(everything, |topics| topics.iter().map(|t| t.partition_indexes.len()).sum())
    };
    // Groups are fetched one at a time, each in full.
    (named + req.groups.iter().map(of).sum::<usize>() + everything) * COMMITTED_OFFSET_BYTES
}

/// Handles OffsetFetch.
pub(super) async fn fetch(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let version = request.header.version;
    let req: OffsetFetchRequest = decoded(request)?;
    if version < 8 {
        let wanted: RequestedPartitions = req
            .topics
            .map(|topics| topics.into_iter().map(|t| (t.name, t.partition_indexes)).collect());
        let (topics, code) = group_offsets(
            frontend,
            conn,
            groups::member_ref(&req.group_id, "", None, -1),
            wanted,
            req.require_stable,
        )
        .await;
        let partition = |kept: FetchedOffset| {
            let code = if code == codes::NONE { kept.code } else { code };
            let entry = OffsetFetchResponsePartition::default()
                .with_partition_index(kept.partition)
                .with_committed_offset(kept.offset);
            entry
                .with_committed_leader_epoch(if version >= EPOCHS_SINCE { kept.epoch } else { -1 })
                .with_metadata(Some(kept.metadata))
                .with_error_code(code)
        };
        let topic = |(name, all): (TopicName, Vec<FetchedOffset>)| {
            OffsetFetchResponseTopic::default()
                .with_name(name)
                .with_partitions(all.into_iter().map(partition).collect())
        };
        let response =
            OffsetFetchResponse::default().with_topics(topics.into_iter().map(topic).collect());
        return respond(
            request,
            &if version >= 2 { response.with_error_code(code) } else { response },
        );
    }
    let mut groups = Vec::with_capacity(req.groups.len());
    let mut budget = ResponseBudget::of(frontend);
    for group in req.groups {
        let wanted: RequestedPartitions = group
            .topics
            .map(|topics| topics.into_iter().map(|t| (t.name, t.partition_indexes)).collect());
        let member = group.member_id.as_deref().unwrap_or_default();
        let (topics, code) = group_offsets(
            frontend,
            conn,
            groups::member_ref(&group.group_id, member, None, group.member_epoch),
            wanted,
            req.require_stable,
        )
        .await;
        // Too many large or repeated groups: the client must request fewer.
        let fits =
            budget.take(topics.iter().map(|(_, kept)| kept.len() * COMMITTED_OFFSET_BYTES).sum());
        let code = if fits { code } else { codes::INVALID_REQUEST };
        let partition = |kept: FetchedOffset| {
            let entry = OffsetFetchResponsePartitions::default()
                .with_partition_index(kept.partition)
                .with_committed_offset(kept.offset);
            entry
                .with_committed_leader_epoch(kept.epoch)
                .with_metadata(Some(kept.metadata))
                .with_error_code(kept.code)
        };
        let topic = |(name, all): (TopicName, Vec<FetchedOffset>)| {
            OffsetFetchResponseTopics::default()
                .with_name(name)
                .with_partitions(all.into_iter().map(partition).collect())
        };
        // A group with an error returns no partitions.
        let topics = topics.into_iter().filter(|_| code == codes::NONE).map(topic).collect();
        groups.push(
            OffsetFetchResponseGroup::default()
                .with_group_id(group.group_id)
                .with_error_code(code)
                .with_topics(topics),
        );
    }
    respond(request, &OffsetFetchResponse::default().with_groups(groups))
}

/// Fetches one group's offsets and its error code. With `stable`, offsets that a pending
/// transaction may change are withheld.
async fn group_offsets(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    sender: MemberRef,
    wanted: RequestedPartitions,
    stable: bool,
) -> (Vec<(TopicName, Vec<FetchedOffset>)>, i16) {
    let may = frontend.may(conn, Operation::Describe, ResourceType::Group, &sender.group);
    let fetched = if may {
        groups::outcome(frontend.core.fetch_group(sender).await)
    } else {
        Err(codes::GROUP_AUTHORIZATION_FAILED)
    };
    let (offsets, unstable, code) = match fetched {
        Ok((reply, unstable)) => {
            (reply.offsets, if stable { unstable } else { BTreeSet::new() }, codes::NONE)
        }
        Err(code) => (Vec::new(), BTreeSet::new(), code),
    };
    let mut found: BTreeMap<String, BTreeMap<u32, Position>> = BTreeMap::new();
    for position in offsets {
        found.entry(position.topic.clone()).or_default().insert(position.partition, position);
    }
    let named = wanted.iter().flatten().map(|(name, _)| name.as_str());
    let denied =
        frontend.denied(conn, Operation::Describe, named.chain(found.keys().map(String::as_str)));
    let to_entry = |topic: &str, partition: i32, position: Option<&Position>| {
        let is_unstable = u32::try_from(partition)
            .is_ok_and(|partition| unstable.contains(&(topic.to_owned(), partition)));
        let may = !denied.contains(topic);
        let position = position.filter(|_| !is_unstable && may);
        FetchedOffset {
            partition,
            offset: position.map_or(-1, |p| p.offset as i64),
            epoch: epochs::to_wire(position.and_then(|p| p.leader_epoch)),
            metadata: position.map(|p| text(&p.metadata)).unwrap_or_default(),
            code: match may {
                false => codes::TOPIC_AUTHORIZATION_FAILED,
                true if is_unstable => codes::UNSTABLE_OFFSET_COMMIT,
                true => codes::NONE,
            },
        }
    };
    let topics = match wanted {
        Some(wanted) => wanted
            .into_iter()
            .map(|(name, partitions)| {
                let here = found.get(name.as_str());
                let find = |p: i32| {
                    to_entry(
                        &name,
                        p,
                        u32::try_from(p).ok().and_then(|p| here.and_then(|here| here.get(&p))),
                    )
                };
                let found = partitions.into_iter().map(find).collect();
                (name, found)
            })
            .collect(),
        None => found
            .iter()
            .filter(|(name, _)| !denied.contains(*name))
            .map(|(name, here)| {
                (
                    TopicName(text(name)),
                    here.values().map(|p| to_entry(name, p.partition as i32, Some(p))).collect(),
                )
            })
            .collect(),
    };
    (topics, code)
}

/// Handles OffsetDelete for topics that no member subscribes to.
pub(super) async fn delete(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let mut req: OffsetDeleteRequest = decoded(request)?;
    if !frontend.may(conn, Operation::Delete, ResourceType::Group, &req.group_id) {
        return respond(
            request,
            &OffsetDeleteResponse::default().with_error_code(codes::GROUP_AUTHORIZATION_FAILED),
        );
    }
    let denied = frontend.remove_unauthorized(
        conn,
        (Operation::Read, ResourceType::Topic),
        &mut req.topics,
        |topic| &topic.name,
    );
    let parts =
        |topic: &kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic| {
            TopicPartitions {
                topic: topic.name.to_string(),
                partitions: topic
                    .partitions
                    .iter()
                    .filter_map(|p| u32::try_from(p.partition_index).ok())
                    .collect(),
            }
        };
    let GroupId(group) = &req.group_id;
    let response = OffsetDeleteResponse::default();
    let subscribed = match frontend
        .core
        .delete_offsets(group.to_string(), req.topics.iter().map(parts).collect())
        .await
    {
        Ok(subscribed) => subscribed,
        Err(failure) => {
            return respond(request, &response.with_error_code(codes::of_coordinator(&failure)));
        }
    };
    let topics = req.topics.iter().map(|topic| {
        let code = if subscribed.contains(topic.name.as_str()) {
            codes::GROUP_SUBSCRIBED_TO_TOPIC
        } else {
            codes::NONE
        };
        let partition = |p: i32| {
            OffsetDeleteResponsePartition::default().with_partition_index(p).with_error_code(code)
        };
        let partitions = topic.partitions.iter().map(|p| partition(p.partition_index)).collect();
        OffsetDeleteResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions)
    });
    let denied = denied.into_iter().map(|topic| {
        let partition = |p: &OffsetDeleteRequestPartition| {
            let refused =
                OffsetDeleteResponsePartition::default().with_partition_index(p.partition_index);
            refused.with_error_code(codes::TOPIC_AUTHORIZATION_FAILED)
        };
        OffsetDeleteResponseTopic::default()
            .with_name(topic.name)
            .with_partitions(topic.partitions.iter().map(partition).collect())
    });
    respond(request, &response.with_topics(topics.chain(denied).collect()))
}
