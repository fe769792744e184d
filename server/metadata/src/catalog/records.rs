//! Format of the catalog's records in `__meta`. They are JSON so that operators can read them when
//! troubleshooting.
//!
//! ```text
//!   key              value
//!   topic/<name>     {"v":1,"topic_id":3,"internal":false,"partitions":[[17,0],[18,1]],
//!                     "settings":{"retention.ms":"1000"},
//!                     "replicas":[null,{"first":[[5,1]],"now":[[5,1]],"wanted":[[5,1],[6,2]]}],
//!                     "attempt":77}
//!   group/<id>       {"v":1,"state":{"first":[[5,1]],"wanted":[[6,2]]}}
//!   departure/<id>   {"v":1,"namespace":"shop.drafts","uuid":"00ff","topic_id":3,"group":17,
//!                     "arrival":null,"time":77,"is_exact":true,"fate":{"renamed":"shop.orders"}}
//!   node/<id>        {"v":1,"host":"a.example","ip":"10.0.0.1","port":7400,"ports":[7401],
//!                     "homes":1,"rack":"","meta":1,"state":"in",
//!                     "release":{"name":"0.1.0","oldest":1,"newest":2}}
//!   version          {"v":1,"cluster":2}
//!   balancing        {"v":1,"state":{"is_paused":false,"splits":true,"split_bytes":77,..}}
//!   zones            {"v":1,"state":{"eu":[1,2,3]}}
//!   backup           {"v":1,"state":{"location":{"url":"/backups","key":[7,..]},"keep_ms":77,..}}
//!   restore          {"v":1,"state":{"id":77,"request":{..},"time_ms":77,"state":"copying",..}}
//!   meta             {"v":1,"first":[[1,1]]}
//!   regions          {"v":1,"state":{"cluster":77,"map":{..},"promised":{..},"accepted":null}}
//!   gaps/<id>/<n>    {"v":1,"state":{"0":[{"start":900,"end":20000000000}]}}
//!   quota/<client>   {"v":1,"produce_bytes_per_s":1000,"fetch_bytes_per_s":0}
//!   user-quota/[..]  {"v":1,"produce_bytes_per_s":0,"fetch_bytes_per_s":1000}
//!   user/<m>/<name>  {"v":1,"iterations":15000,"salt":"00ff","stored_key":"00ff",
//!                     "server_key":"00ff"}
//!   account/<name>   {"v":1,"id":[7,..],"database":"shop","custom_data":[],
//!                     "roles":[{"database":"shop","role":"read"}]}
//!   login-secret     {"v":1,"secret":"00ff"}
//!   acl/[..]         {"v":1}
//!   stamp/<subject>  {"v":1,"state":{"time_ms":77,"region":0,"hash":77}}
//!   ids              {"v":1,"group":19,"topic":4,"producer":2000,"node":2,"replica":7,
//!                     "epoch":7,"deleted":5}
//! ```
//!
//! - `<m>` is a mechanism, such as `SCRAM-SHA-256`. Salts and keys are hexadecimal.
//! - `login-secret` keys the fake credentials of unknown users. It is written with the first user.
//! - An ACL is stored entirely in its key:
//!   `acl/["topic","literal","orders","User:ann","*","read","allow"]`.
//! - `gaps/<id>/<n>` has the gaps of a topic that version `n` of the region map has dropped.
//! - In a region, each user and each ACL has a stamp: `stamp/user/ann`, or `stamp/acl/[..]`.
//! - A user's quota has the key `user-quota/["ann",null]`, or `user-quota/["ann","app"]` for one
//!   client id.
//! - `partitions` and `replicas` are indexed by partition number. A partition is
//!   `[group, log directory]`, a replica `[id, node]`. `replicas` is omitted if all partitions are
//!   unreplicated.
//! - From cluster version 2, `now` is omitted if it equals `first`, and `wanted` if it equals
//!   `now`.
//! - `group/<id>` has the replicas of one partition of a large topic. The later of it and of the
//!   topic's record counts. From cluster version 3.
//! - `version` holds the cluster version. It is 1 without this record.
//! - `attempt` is the idempotency token of the create request, if it had one.
//! - `altered` is the epoch at which the topic got its name or was last altered.
//! - The topic of a collection has `"v":2`, so that a node without a document store rejects it, and
//!   `"collection":{"namespace":"shop.orders","uuid":"00ff","options":"00ff"}`. A record with the
//!   UUID and the groups of another collection renames that collection.
//! - `"renamed":["shop.drafts",77]` has the name before the last rename, and its commit time.
//! - `"reopened":9` is the generation of a collection that was closed, and has kept its name.
//! - A sharded collection also has `"shard_key":"00ff"`, and `"v":3`: a node that ignored the key
//!   would use only the first shard.
//! - After its first handover a collection has `"v":4` and `"shards"`, a [`ShardMap`]. It has one
//!   entry for each of `partitions`.
//! - `"provisional":true` marks an empty topic that a collection may replace. It also has `"v":2`:
//!   a node that ignored the flag would acknowledge records that the replacement deletes.
//! - `restored_by` is the id of the restore that created the topic, until that is finished.
//! - `reduced_from` is the replication factor to restore once there are enough nodes.
//! - `chosen_replication` is whether a user chose the replication factor. Earlier releases did not
//!   record it: their topics count as chosen if they have `replicas`, except collections of
//!   `config`.
//! - `replaced_by` names the successor of a node that is being replaced.
//! - `meta` lists the initial members of the catalog's Raft group.
//! - `ids` holds the next free id of each kind. Ids are never reused, even after a deletion.
//!
//! A record with an unknown version `v` is rejected.

use super::{
    Account, Backup, CatalogError, ClusterVersion, Collection, Departure, FOUNDER, Fate, Ids,
    LogDirId, META, Namespace, Node, Partition, Quota, QuotaEntity, Renamed, Replica, Replicas,
    Restore, Sharding, Topic, TopicSettings,
    balancing::{Balancing, Zones},
    regions::{Gaps, Regions},
    shard_map::{
        ShardMap,
        as_hex::{hex, of_hex},
    },
    stamps::Stamp,
};
use crate::{
    keyed::{BadRecord, Record},
    security::{
        Credential, FakeCredentials, Mechanism,
        acl::{Acl, Operation, Pattern, Permission, ResourceType},
    },
};
use bytes::Bytes;
use millpond_runtime::GroupId;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

const VERSION: u32 = 1;
/// Version of a topic's record if the topic is a collection, or may be replaced by one.
const COLLECTION_VERSION: u32 = 2;
/// Version of a topic's record if the topic is a sharded collection.
const SHARDED_VERSION: u32 = 3;
/// Version of a topic's record if it lists the shards of a collection.
const HANDOVER_VERSION: u32 = 4;

/// A decoded `__meta` record.
#[derive(Debug)]
pub(super) enum MetaRecord {
    Topic(String, Option<Topic>),
    Group(GroupId, Option<Replicas>),
    Departure(u64, Option<Departure>),
    Quota(QuotaEntity, Option<Quota>),
    User(String, Mechanism, Option<Credential>),
    Account(String, Option<Account>),
    /// An ACL and whether it is present (`false` for a tombstone).
    Acl(Acl, bool),
    Stamp(String, Option<Stamp>),
    Ids(Ids),
    LoginSecret(FakeCredentials),
    Node(u64, Option<Node>),
    MetaFirst(Vec<Replica>),
    Regions(Box<Regions>),
    /// By the id of a topic and a version of the region map.
    Gaps((u64, u64), Option<Gaps>),
    Version(ClusterVersion),
    Balancing(Balancing),
    Zones(Zones),
    Backup(Option<Backup>),
    Restore(Restore),
}

#[derive(Serialize, Deserialize)]
struct TopicValue {
    v: u32,
    topic_id: u64,
    internal: bool,
    partitions: Vec<(u64, u16)>,
    settings: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<Option<ReplicasValue>>,
    #[serde(default, skip_serializing_if = "is_none")]
    attempt: u64,
    #[serde(default, skip_serializing_if = "is_none")]
    altered: u64,
    #[serde(default, skip_serializing_if = "is_none")]
    reduced_from: u64,
    #[serde(default)]
    chosen_replication: Option<bool>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    provisional: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    collection: Option<CollectionValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    renamed: Option<(String, u64)>,
    #[serde(default, skip_serializing_if = "is_none")]
    reopened: u64,
    #[serde(default, skip_serializing_if = "is_none")]
    restored_by: u64,
}

#[derive(Serialize, Deserialize)]
struct ReplicasValue {
    first: Vec<Replica>,
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<Vec<Replica>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wanted: Option<Vec<Replica>>,
}

impl ReplicasValue {
    fn new(Replicas { first, now, wanted }: &Replicas, version: ClusterVersion) -> Self {
        let unless_same = |list: &[Replica], before: &[Replica]| {
            (version < ClusterVersion::SHORT_REPLICAS || list != before).then(|| list.to_vec())
        };
        Self {
            first: first.to_vec(),
            now: unless_same(now, first),
            wanted: unless_same(wanted, now),
        }
    }

    fn read(&self) -> Replicas {
        let now = self.now.as_ref().unwrap_or(&self.first);
        let wanted = self.wanted.as_ref().unwrap_or(now);
        Replicas::at(self.first.as_slice().into(), now, wanted)
    }
}

#[derive(Serialize, Deserialize)]
struct VersionValue {
    v: u32,
    cluster: ClusterVersion,
}

#[derive(Serialize, Deserialize)]
struct DepartureValue {
    v: u32,
    namespace: String,
    uuid: String,
    topic_id: u64,
    group: u64,
    arrival: Option<(String, u64)>,
    time: u64,
    is_exact: bool,
    fate: FateValue,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FateValue {
    Dropped,
    DroppedWithDatabase,
    Renamed(String),
    Replaced,
}

#[derive(Serialize, Deserialize)]
struct CollectionValue {
    namespace: String,
    uuid: String,
    options: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shard_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shards: Option<ShardMap>,
}

fn is_none(number: &u64) -> bool {
    *number == 0
}

#[derive(Serialize, Deserialize)]
struct NodeValue {
    v: u32,
    #[serde(flatten)]
    node: Node,
}

#[derive(Serialize, Deserialize)]
struct MetaValue {
    v: u32,
    first: Vec<Replica>,
}

#[derive(Serialize, Deserialize)]
struct StateValue<T> {
    v: u32,
    state: T,
}

#[derive(Serialize, Deserialize)]
struct QuotaValue {
    v: u32,
    produce_bytes_per_s: u64,
    fetch_bytes_per_s: u64,
}

#[derive(Serialize, Deserialize)]
struct UserValue {
    v: u32,
    iterations: u32,
    salt: String,
    stored_key: String,
    server_key: String,
}

#[derive(Serialize, Deserialize)]
struct AccountValue {
    v: u32,
    #[serde(flatten)]
    account: Account,
}

#[derive(Serialize, Deserialize)]
struct SecretValue {
    v: u32,
    secret: String,
}

#[derive(Serialize, Deserialize)]
struct AclValue {
    v: u32,
}

#[derive(Serialize, Deserialize)]
struct IdsValue {
    v: u32,
    group: u64,
    topic: u64,
    producer: u64,
    #[serde(default = "second_node")]
    node: u64,
    #[serde(default = "one")]
    replica: u64,
    epoch: u64,
    #[serde(default)]
    deleted: u64,
    #[serde(default, skip_serializing_if = "is_none")]
    forgotten_until: u64,
}

fn second_node() -> u64 {
    FOUNDER + 1
}

fn one() -> u64 {
    1
}

#[derive(Deserialize)]
struct VersionOnly {
    v: u32,
}

pub(super) fn topic(topic: &Topic, version: ClusterVersion) -> Record {
    let shards = topic
        .shards()
        .filter(|it| it.has_handovers() || !it.outcomes().is_empty() || !it.zones().is_empty());
    let value = TopicValue {
        v: match &topic.collection {
            _ if shards.is_some() => HANDOVER_VERSION,
            Some(collection) if collection.sharding.is_some() => SHARDED_VERSION,
            None if !topic.provisional => VERSION,
            _ => COLLECTION_VERSION,
        },
        topic_id: topic.topic_id,
        internal: topic.internal,
        partitions: topic.partitions.iter().map(|p| (p.group.0, p.log_dir.0)).collect(),
        settings: topic.settings.overrides().map(|(n, v)| (n.to_owned(), v.to_owned())).collect(),
        replicas: if topic.partitions.iter().all(|p| p.replicas.is_none()) {
            Vec::new()
        } else {
            let value = |replicas| ReplicasValue::new(replicas, version);
            topic.partitions.iter().map(|p| p.replicas.as_ref().map(value)).collect()
        },
        attempt: topic.attempt,
        altered: topic.altered,
        reduced_from: topic.reduced_from as u64,
        chosen_replication: Some(topic.has_chosen_replication),
        provisional: topic.provisional,
        collection: topic.collection.as_ref().map(|collection| CollectionValue {
            namespace: collection.namespace.to_string(),
            uuid: hex(&collection.uuid),
            options: hex(&collection.options),
            shard_key: collection.sharding.as_ref().map(|sharding| hex(&sharding.key)),
            shards: shards.cloned(),
        }),
        renamed: topic.renamed.as_ref().map(renamed_value),
        reopened: topic.reopened,
        restored_by: topic.restored_by,
    };
    Record { key: topic_key(&topic.name), value: Some(json(&value)) }
}

pub(super) fn group(group: GroupId, replicas: Option<&Replicas>) -> Record {
    let state = replicas.map(|it| ReplicasValue::new(it, ClusterVersion::GROUP_RECORDS));
    let value = state.map(|state| json(&StateValue { v: VERSION, state }));
    Record { key: format!("group/{}", group.0).into(), value }
}

pub(super) fn topic_tombstone(name: &str) -> Record {
    Record { key: topic_key(name), value: None }
}

pub(super) fn departure(id: u64, departure: Option<&Departure>) -> Record {
    let value = departure.map(|it| DepartureValue {
        v: VERSION,
        namespace: it.namespace.to_string(),
        uuid: hex(&it.uuid),
        topic_id: it.topic_id,
        group: it.group.0,
        arrival: it.arrival.as_ref().map(renamed_value),
        time: it.time,
        is_exact: it.is_exact,
        fate: match &it.fate {
            Fate::Dropped => FateValue::Dropped,
            Fate::DroppedWithDatabase => FateValue::DroppedWithDatabase,
            Fate::Renamed(to) => FateValue::Renamed(to.to_string()),
            Fate::Replaced => FateValue::Replaced,
        },
    });
    Record { key: format!("departure/{id}").into(), value: value.as_ref().map(json) }
}

fn read_departure(value: &DepartureValue) -> Option<Departure> {
    Some(Departure {
        namespace: Namespace::parse(&value.namespace).ok()?,
        uuid: of_hex(&value.uuid)?.try_into().ok()?,
        topic_id: value.topic_id,
        group: GroupId(value.group),
        arrival: value.arrival.as_ref().map(read_renamed).transpose().ok()?,
        time: value.time,
        is_exact: value.is_exact,
        fate: match &value.fate {
            FateValue::Dropped => Fate::Dropped,
            FateValue::DroppedWithDatabase => Fate::DroppedWithDatabase,
            FateValue::Renamed(to) => Fate::Renamed(Namespace::parse(to).ok()?),
            FateValue::Replaced => Fate::Replaced,
        },
    })
}

fn renamed_value(renamed: &Renamed) -> (String, u64) {
    (renamed.from.to_string(), renamed.time)
}

fn read_renamed((from, time): &(String, u64)) -> Result<Renamed, CatalogError> {
    Ok(Renamed { from: Namespace::parse(from)?, time: *time })
}

pub(super) fn quota(entity: &QuotaEntity, quota: Quota) -> Record {
    let value = (!quota.is_unlimited()).then(|| {
        json(&QuotaValue {
            v: VERSION,
            produce_bytes_per_s: quota.produce_bytes_per_s,
            fetch_bytes_per_s: quota.fetch_bytes_per_s,
        })
    });
    let key = match entity {
        QuotaEntity { user: None, client } => {
            format!("quota/{}", client.as_deref().unwrap_or_default())
        }
        QuotaEntity { user: Some(user), client } => {
            format!(
                "user-quota/{}",
                serde_json::to_string(&(user, client)).expect("texts always serialise")
            )
        }
    };
    Record { key: key.into(), value }
}

pub(super) fn user(name: &str, mechanism: Mechanism, credential: Option<&Credential>) -> Record {
    let value = credential.map(|c| {
        let (salt, stored_key, server_key) = (hex(&c.salt), hex(&c.stored_key), hex(&c.server_key));
        json(&UserValue { v: VERSION, iterations: c.iterations, salt, stored_key, server_key })
    });
    Record { key: format!("user/{}/{name}", mechanism.name()).into(), value }
}

pub(super) fn account(name: &str, account: Option<&Account>) -> Record {
    let value = account.map(|it| json(&AccountValue { v: VERSION, account: it.clone() }));
    Record { key: format!("account/{name}").into(), value }
}

pub(super) fn gaps((topic_id, version): (u64, u64), gaps: Option<&Gaps>) -> Record {
    let value = gaps.map(|state| json(&StateValue { v: VERSION, state }));
    Record { key: format!("gaps/{topic_id}/{version}").into(), value }
}

pub(super) fn stamp(subject: &str, stamp: Option<Stamp>) -> Record {
    let value = stamp.map(|state| json(&StateValue { v: VERSION, state }));
    Record { key: format!("stamp/{subject}").into(), value }
}

pub(super) fn login_secret(secret: &[u8; 32]) -> Record {
    let value = SecretValue { v: VERSION, secret: hex(secret) };
    Record { key: Bytes::from_static(b"login-secret"), value: Some(json(&value)) }
}

pub(super) fn acl(acl: &Acl, is_present: bool) -> Record {
    let Acl { resource, name, pattern, principal, host, operation, permission } = acl;
    let key = [
        resource.name(),
        pattern.name(),
        name,
        principal,
        host,
        operation.name(),
        permission.name(),
    ];
    let key = serde_json::to_string(&key).expect("texts always serialise");
    Record {
        key: format!("acl/{key}").into(),
        value: is_present.then(|| json(&AclValue { v: VERSION })),
    }
}

fn read_acl(key: &str) -> Option<Acl> {
    let [resource, pattern, name, principal, host, operation, permission]: [String; 7] =
        serde_json::from_str(key).ok()?;
    let acl = Acl {
        resource: ResourceType::of_name(&resource)?,
        name,
        pattern: Pattern::of_name(&pattern)?,
        principal,
        host,
        operation: Operation::of_name(&operation)?,
        permission: Permission::of_name(&permission)?,
    };
    acl.checked().ok()
}

fn read_user(mechanism: Mechanism, value: &UserValue) -> Result<Credential, String> {
    let bytes = |text: &str| of_hex(text).ok_or_else(|| "invalid hexadecimal string".to_owned());
    let credential = Credential {
        salt: bytes(&value.salt)?,
        iterations: value.iterations,
        stored_key: bytes(&value.stored_key)?,
        server_key: bytes(&value.server_key)?,
    };
    credential.validation_error(mechanism).map_or(Ok(credential), Err)
}

pub(super) fn ids(ids: Ids) -> Record {
    let Ids { group, topic, producer, node, replica, epoch, deleted, forgotten_until } = ids;
    let value = IdsValue {
        v: VERSION,
        group,
        topic,
        producer,
        node,
        replica,
        epoch,
        deleted,
        forgotten_until,
    };
    Record { key: Bytes::from_static(b"ids"), value: Some(json(&value)) }
}

pub(super) fn node(id: u64, node: &Node) -> Record {
    Record {
        key: format!("node/{id}").into(),
        value: Some(json(&NodeValue { v: VERSION, node: node.clone() })),
    }
}

pub(super) fn node_tombstone(id: u64) -> Record {
    Record { key: format!("node/{id}").into(), value: None }
}

pub(super) fn meta_first(first: &[Replica]) -> Record {
    Record {
        key: Bytes::from_static(b"meta"),
        value: Some(json(&MetaValue { v: VERSION, first: first.to_vec() })),
    }
}

pub(super) fn regions(state: &Regions) -> Record {
    let value = StateValue { v: VERSION, state };
    Record { key: Bytes::from_static(b"regions"), value: Some(json(&value)) }
}

pub(super) fn version(cluster: ClusterVersion) -> Record {
    let value = VersionValue { v: VERSION, cluster };
    Record { key: Bytes::from_static(b"version"), value: Some(json(&value)) }
}

pub(super) fn balancing(state: &Balancing) -> Record {
    let value = StateValue { v: VERSION, state };
    Record { key: Bytes::from_static(b"balancing"), value: Some(json(&value)) }
}

pub(super) fn zones(state: &Zones) -> Record {
    let value = StateValue { v: VERSION, state };
    Record { key: Bytes::from_static(b"zones"), value: Some(json(&value)) }
}

pub(super) fn backup(settings: Option<&Backup>) -> Record {
    let value = settings.map(|state| json(&StateValue { v: VERSION, state }));
    Record { key: Bytes::from_static(b"backup"), value }
}

pub(super) fn restore(state: &Restore) -> Record {
    let value = StateValue { v: VERSION, state };
    Record { key: Bytes::from_static(b"restore"), value: Some(json(&value)) }
}

/// Decodes one record.
pub(super) fn read(key: &[u8], value: Option<&[u8]>) -> Result<MetaRecord, BadRecord> {
    let bad = |why: String| BadRecord::new(META, key, why);
    let text = std::str::from_utf8(key).map_err(|_| bad("the key is not valid UTF-8".into()))?;
    if let Some(name) = text.strip_prefix("topic/") {
        let topic = value.map(|v| parse_topic(key, name, v)).transpose()?;
        return Ok(MetaRecord::Topic(name.to_owned(), topic));
    }
    if let Some(id) = text.strip_prefix("group/") {
        let id = id.parse().map_err(|_| bad("invalid group id".into()))?;
        let value = value.map(|v| parse::<StateValue<ReplicasValue>>(key, v)).transpose()?;
        let replicas = value.map(|v| v.state.read());
        if replicas.as_ref().is_some_and(|it| it.now.is_empty() || it.wanted.is_empty()) {
            return Err(bad("a group without replicas".into()));
        }
        return Ok(MetaRecord::Group(GroupId(id), replicas));
    }
    if let Some(id) = text.strip_prefix("departure/") {
        let id = id.parse().map_err(|_| bad("invalid departure id".into()))?;
        let read =
            |v| read_departure(&parse(key, v)?).ok_or_else(|| bad("invalid departure".into()));
        return Ok(MetaRecord::Departure(id, value.map(read).transpose()?));
    }
    let of_client = text.strip_prefix("quota/").map(|client| Ok(QuotaEntity::client(client)));
    let of_user = |pair| {
        let (user, client) =
            serde_json::from_str(pair).map_err(|_| bad("invalid user quota key".into()))?;
        Ok(QuotaEntity { user: Some(user), client })
    };
    if let Some(entity) = of_client.or_else(|| text.strip_prefix("user-quota/").map(of_user)) {
        let quota = value.map(|v| parse::<QuotaValue>(key, v)).transpose()?;
        let quota = quota.map(|q| Quota {
            produce_bytes_per_s: q.produce_bytes_per_s,
            fetch_bytes_per_s: q.fetch_bytes_per_s,
        });
        return Ok(MetaRecord::Quota(entity?, quota));
    }
    if let Some(rest) = text.strip_prefix("acl/") {
        let acl = read_acl(rest).ok_or_else(|| bad("invalid ACL key".into()))?;
        let is_present = value.map(|v| parse::<AclValue>(key, v)).transpose()?.is_some();
        return Ok(MetaRecord::Acl(acl, is_present));
    }
    if let Some(rest) = text.strip_prefix("user/") {
        let named = rest
            .split_once('/')
            .and_then(|(mechanism, name)| Some((Mechanism::of_name(mechanism)?, name)));
        let (mechanism, name) = named.ok_or_else(|| bad("no such mechanism".into()))?;
        let credential =
            value.map(|v| read_user(mechanism, &parse(key, v)?).map_err(bad)).transpose()?;
        return Ok(MetaRecord::User(name.to_owned(), mechanism, credential));
    }
    if let Some(name) = text.strip_prefix("account/") {
        let value = value.map(|v| parse::<AccountValue>(key, v)).transpose()?;
        return Ok(MetaRecord::Account(name.to_owned(), value.map(|v| v.account)));
    }
    if let Some((id, version)) = text.strip_prefix("gaps/").and_then(|it| it.split_once('/')) {
        let numbers = id.parse().ok().zip(version.parse().ok());
        let value = value.map(|v| parse::<StateValue<_>>(key, v)).transpose()?.map(|v| v.state);
        return Ok(MetaRecord::Gaps(numbers.ok_or_else(|| bad("invalid numbers".into()))?, value));
    }
    if let Some(subject) = text.strip_prefix("stamp/") {
        let value = value.map(|v| parse::<StateValue<_>>(key, v)).transpose()?;
        return Ok(MetaRecord::Stamp(subject.to_owned(), value.map(|v| v.state)));
    }
    if let Some(id) = text.strip_prefix("node/") {
        let id =
            id.parse().ok().filter(|id| *id > 0).ok_or_else(|| bad("invalid node id".into()))?;
        let node = value.map(|v| parse::<NodeValue>(key, v)).transpose()?.map(|v| v.node);
        if node.as_ref().is_some_and(|node| node.ports.is_empty()) {
            return Err(bad("a node without ports".into()));
        }
        return Ok(MetaRecord::Node(id, node));
    }
    match (text, value) {
        ("ids", Some(v)) => {
            let IdsValue {
                v: _,
                group,
                topic,
                producer,
                node,
                replica,
                epoch,
                deleted,
                forgotten_until,
            } = parse(key, v)?;
            Ok(MetaRecord::Ids(Ids {
                group,
                topic,
                producer,
                node,
                replica,
                epoch,
                deleted,
                forgotten_until,
            }))
        }
        ("meta", Some(v)) => Ok(MetaRecord::MetaFirst(parse::<MetaValue>(key, v)?.first)),
        ("regions", Some(v)) => Ok(MetaRecord::Regions(parse::<StateValue<_>>(key, v)?.state)),
        ("balancing", Some(v)) => Ok(MetaRecord::Balancing(parse::<StateValue<_>>(key, v)?.state)),
        ("zones", Some(v)) => Ok(MetaRecord::Zones(parse::<StateValue<_>>(key, v)?.state)),
        ("backup", None) => Ok(MetaRecord::Backup(None)),
        ("backup", Some(v)) => Ok(MetaRecord::Backup(Some(parse::<StateValue<_>>(key, v)?.state))),
        ("restore", Some(v)) => Ok(MetaRecord::Restore(parse::<StateValue<_>>(key, v)?.state)),
        ("version", Some(v)) => Ok(MetaRecord::Version(parse::<VersionValue>(key, v)?.cluster)),
        ("login-secret", Some(v)) => {
            let secret: [u8; 32] = of_hex(&parse::<SecretValue>(key, v)?.secret)
                .and_then(|bytes| bytes.try_into().ok())
                .ok_or_else(|| bad("expected 64 hexadecimal digits".into()))?;
            Ok(MetaRecord::LoginSecret(FakeCredentials::new(&secret)))
        }
        ("ids" | "login-secret" | "version", None) => Err(bad("unexpected tombstone".into())),
        _ => Err(bad("unknown key type".into())),
    }
}

fn parse_topic(key: &[u8], name: &str, value: &[u8]) -> Result<Topic, BadRecord> {
    let bad = |why: &str| BadRecord::new(META, key, why);
    let value: TopicValue = parse_up_to(HANDOVER_VERSION, key, value)?;
    let collection = match (value.v, &value.collection, value.provisional) {
        (VERSION, None, false) | (COLLECTION_VERSION, None, true) => None,
        (version, Some(stored), false) if version == stored.version() => {
            let collection = read_collection(name, stored, value.partitions.len() as u32);
            Some(collection.ok_or_else(|| bad("invalid collection"))?)
        }
        _ => return Err(bad("the record version does not fit the kind of topic")),
    };
    read_topic(name, &value, collection).map_err(|e| bad(&e.to_string()))
}

impl CollectionValue {
    fn version(&self) -> u32 {
        match self {
            Self { shards: Some(_), .. } => HANDOVER_VERSION,
            Self { shard_key: Some(_), .. } => SHARDED_VERSION,
            _ => COLLECTION_VERSION,
        }
    }
}

fn read_collection(topic: &str, value: &CollectionValue, groups: u32) -> Option<Collection> {
    let shards = match &value.shards {
        Some(listed) => listed.clone().indexed()?.into(),
        None => ShardMap::even(if value.shard_key.is_some() { groups } else { 1 }),
    };
    let partitions = shards.all().iter().filter(|shard| shard.is_partition()).count() as u32;
    let sharding = match &value.shard_key {
        Some(key) => Some(Sharding::even(of_hex(key)?.into(), partitions)?),
        None => None,
    };
    Some(Collection {
        namespace: Namespace::parse(&value.namespace).ok().filter(|name| name.topic() == topic)?,
        uuid: of_hex(&value.uuid)?.try_into().ok()?,
        options: of_hex(&value.options)?.into(),
        sharding,
        shards: Some(shards).filter(|it| it.all().len() == groups as usize)?,
    })
}

fn read_topic(
    name: &str,
    value: &TopicValue,
    collection: Option<Collection>,
) -> Result<Topic, CatalogError> {
    super::names::check(name)?;
    let defaults = if collection.is_some() {
        TopicSettings::of_collection()
    } else {
        TopicSettings::default()
    };
    Ok(Topic {
        name: name.to_owned(),
        topic_id: value.topic_id,
        internal: value.internal,
        partitions: value
            .partitions
            .iter()
            .enumerate()
            .map(|(n, &(group, log_dir))| Partition {
                group: GroupId(group),
                log_dir: LogDirId(log_dir),
                replicas: value.replicas.get(n).and_then(Option::as_ref).map(ReplicasValue::read),
            })
            .collect(),
        settings: defaults.with(value.settings.iter().map(|(n, v)| (n.as_str(), v.as_str())))?,
        attempt: value.attempt,
        altered: value.altered,
        reduced_from: usize::try_from(value.reduced_from).unwrap_or(0),
        has_chosen_replication: value.chosen_replication.unwrap_or_else(|| {
            let is_config = collection.as_ref().is_some_and(|it| it.namespace.is_config());
            !value.replicas.is_empty() && !value.internal && !is_config
        }),
        provisional: value.provisional,
        collection: collection.map(Arc::new),
        renamed: value.renamed.as_ref().map(read_renamed).transpose()?,
        reopened: value.reopened,
        restored_by: value.restored_by,
    })
}

fn topic_key(name: &str) -> Bytes {
    format!("topic/{name}").into()
}

/// Returns the topic that a record with this key is about.
pub(super) fn topic_name(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.strip_prefix("topic/")
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain structs with text keys always serialise").into()
}

fn parse<'a, T: Deserialize<'a>>(key: &[u8], value: &'a [u8]) -> Result<T, BadRecord> {
    parse_up_to(VERSION, key, value)
}

fn parse_up_to<'a, T: Deserialize<'a>>(
    newest: u32,
    key: &[u8],
    value: &'a [u8],
) -> Result<T, BadRecord> {
    let bad = |why: String| BadRecord::new(META, key, why);
    let VersionOnly { v } = serde_json::from_slice(value).map_err(|e| bad(e.to_string()))?;
    if !(VERSION..=newest).contains(&v) {
        return Err(bad(format!("unsupported record version {v}, expected {newest}")));
    }
    serde_json::from_slice(value).map_err(|e| bad(e.to_string()))
}
