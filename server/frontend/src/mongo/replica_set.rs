//! The cluster as a replica set, which `--replica-set` turns on. Drivers then discover all nodes.
//!
//! The *primary* is the node that leads the catalog, and its term orders the elections. It is only
//! where drivers send their commands: every node serves all of them.

use super::call::{Call, Reply, Result, stopped};
use millpond_bson::{Document, DocumentBuilder, ObjectId, Timestamp, Value, doc};
use millpond_metadata::catalog::META_GROUP;
use millpond_node::Core;
use millpond_query::Error;
use millpond_runtime::{CoreId, NodeId, Rt};
use std::rc::Rc;

/// MongoDB's `AlreadyInitialized` and `NoReplicationEnabled`.
const ALREADY_INITIALIZED: i32 = 23;
const NO_REPLICATION: i32 = 76;
/// Drivers compare this only among the claims of one election, which has one primary.
const SET_VERSION: i32 = 1;

/// A node, as this one sees it.
struct Member {
    id: u64,
    host: String,
    is_me: bool,
    is_reachable: bool,
    is_primary: bool,
}

impl Member {
    /// Returns the number and the name of its state.
    fn state(&self) -> (i32, &'static str) {
        match (self.is_reachable, self.is_primary) {
            (false, _) => (8, "(not reachable/healthy)"),
            (true, true) => (1, "PRIMARY"),
            (true, false) => (2, "SECONDARY"),
        }
    }
}

struct Set {
    members: Vec<Member>,
    /// The term of the primary, if that is known.
    term: Option<u64>,
}

impl Set {
    async fn of(call: &Call<'_>) -> Result<Self> {
        let (core, port) = (&call.frontend.core, call.frontend.port);
        let set = core.at(CoreId(0), async move |core| Self::at_first_core(&core, port)).await;
        set.map_err(stopped)
    }

    fn at_first_core(core: &Rc<Core>, port: u16) -> Self {
        let (me, catalog) = (core.identity.node_id, core.catalog.borrow());
        let own = core.partition(META_GROUP).and_then(|catalog| catalog.leads().ok());
        let other = core.leaders.led_by(META_GROUP).filter(|(node, _)| node.0 != me);
        let leader = own.map(|term| (NodeId(me), term)).or(other);
        let partners = core.log_dirs.partners();
        let member = |id, host: &str, port: u16| {
            // In a large cluster, a node does not watch all others.
            let is_watched = partners.as_ref().is_none_or(|all| all.contains(&NodeId(id)))
                || leader.is_some_and(|(node, _)| node.0 == id);
            let is_reachable = id == me || !is_watched || core.log_dirs.is_peer_alive(NodeId(id));
            let is_primary = is_reachable && leader.is_some_and(|(node, _)| node.0 == id);
            // Drivers compare addresses in lower case.
            let host = host.to_lowercase();
            let host = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
            Member { id, host, is_me: id == me, is_reachable, is_primary }
        };
        let others = catalog.nodes().filter(|(id, _)| *id != me);
        let mut members = Vec::from_iter(others.map(|(id, it)| member(id, &it.host, it.port)));
        // The catalog does not have the further ports of other nodes.
        let further = core.config.mongo.listen.filter(|_| members.is_empty());
        members.push(member(me, &core.config.advertise, further.map_or(port, |it| it.port())));
        members.sort_by_key(|member| member.id);
        Self { members, term: leader.map(|(_, term)| term.0) }
    }
}

fn name_of<'a>(call: &'a Call<'_>) -> Result<&'a str> {
    let message = "this server is not a replica set: start it with --replica-set NAME";
    let name = call.frontend.core.config.mongo.replica_set.as_deref();
    Ok(name.ok_or_else(|| Error::new(NO_REPLICATION, message))?)
}

/// Returns the `opTime` of the present, and its date. Each shard has a log of its own, so a node as a
/// whole has no lag.
fn present(call: &Call<'_>, set: &Set) -> (Document, Value) {
    let (time, term) = (call.frontend.core.cluster_time(), set.term.unwrap_or(0) as i64);
    (doc! {"ts": Timestamp::from(time), "t": term}, Value::DateTime(call.rt().wall_ms()))
}

/// Returns whether drivers are to write to this node, and the fields of `hello` that describe it.
pub(super) async fn role(call: &Call<'_>) -> Result<(bool, Document)> {
    let Ok(name) = name_of(call) else { return Ok((true, doc! {"msg": "isdbgrid"})) };
    let (set, mut fields) = (Set::of(call).await?, DocumentBuilder::new());
    let host_of =
        |is: fn(&Member) -> bool| set.members.iter().find(|it| is(it)).map(|it| &*it.host);
    let is_primary = set.members.iter().any(|it| it.is_me && it.is_primary);
    let (time, date) = present(call, &set);
    fields.append_all(&doc! {
        "setName": name,
        "setVersion": SET_VERSION,
        "hosts": Vec::from_iter(set.members.iter().map(|it| &*it.host)),
        "me": host_of(|it| it.is_me),
        "secondary": !is_primary,
        "lastWrite": {"opTime": time, "lastWriteDate": date},
    });
    fields.append_some("primary", host_of(|it| it.is_primary));
    fields.append_some("electionId", set.term.filter(|_| is_primary).map(election_id));
    Ok((is_primary, fields.finish()))
}

fn election_id(term: u64) -> ObjectId {
    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&i32::MAX.to_be_bytes());
    bytes[4..].copy_from_slice(&term.to_be_bytes());
    ObjectId(bytes)
}

pub(super) async fn status(call: &Call<'_>) -> Result {
    let (name, set) = (name_of(call)?, Set::of(call).await?);
    let describe = |member: &Member| {
        let ((state, text), mut fields) = (member.state(), DocumentBuilder::new());
        fields.append("_id", member.id as i32).append("name", &*member.host);
        fields.append("health", f64::from(u8::from(member.is_reachable)));
        fields.append("state", state).append("stateStr", text);
        fields.append_some("self", member.is_me.then_some(true));
        fields.finish()
    };
    Ok(Reply::from(doc! {
        "set": name,
        "date": present(call, &set).1,
        "myState": set.members.iter().find(|it| it.is_me).map(|it| it.state().0),
        "term": set.term.map(|term| term as i64),
        "members": Vec::from_iter(set.members.iter().map(describe)),
    }))
}

pub(super) async fn config(call: &Call<'_>) -> Result {
    let (name, set) = (name_of(call)?, Set::of(call).await?);
    let describe = |it: &Member| {
        doc! {
            "_id": it.id as i32,
            "host": &*it.host,
            "arbiterOnly": false,
            "hidden": false,
            "priority": 1.0,
            "tags": {},
            "votes": 1,
        }
    };
    let members = Vec::from_iter(set.members.iter().map(describe));
    let config =
        doc! {"_id": name, "version": SET_VERSION, "members": members, "protocolVersion": 1_i64};
    Ok(doc! {"config": config}.into())
}

/// Responds as a replica set that is initiated, which the start scripts of applications accept.
pub(super) async fn initiate(call: &Call<'_>) -> Result {
    name_of(call)?;
    Err(Error::new(ALREADY_INITIALIZED, "already initialized").into())
}
