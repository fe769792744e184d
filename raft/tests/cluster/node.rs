//! One incarnation of one core of a node: its log, driver, links and clients.

use crate::cluster::{
    history::History,
    load::{PLAIN, read_on, resend, send},
};
use bytes::BytesMut;
use millpond_log::{Log, LogConfig, LogError};
use millpond_raft::{Driver, Membership, RaftId, accept, change::Change, link, wire::Handshake};
use millpond_runtime::{
    Conn, ConnWrite, GroupId, IoError, Listener, NodeId, Offset, Open, Rt, Runtime, SchedulingClass,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

const CLUSTER: u64 = 7;
/// Port of log directory 0; the others use the following ports.
pub(crate) const PORT: u16 = 9000;

/// A log directory of a node, with its address and those of its counterparts on other nodes.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) node: NodeId,
    pub(crate) log_dir: u16,
    pub(crate) peers: BTreeMap<NodeId, SocketAddr>,
    pub(crate) at: SocketAddr,
}

/// Opens the log in a log directory.
pub(crate) async fn open_log(rt: &Runtime, history: &History, log_dir: u16) -> Result<Log, String> {
    let config = LogConfig { log_dir, ..history.settings.log.clone() };
    let opened =
        Log::open(rt.clone(), PathBuf::from(format!("/data/core-{log_dir:02}")), config).await;
    opened.map(|(log, _)| log).map_err(|error| error.to_string())
}

pub(crate) async fn run_core(rt: Runtime, endpoint: Endpoint, history: Rc<History>) {
    let begun = match count_start(&rt, &history, &endpoint).await {
        Ok(()) => open_log(&rt, &history, endpoint.log_dir).await,
        Err(refused) => Err(refused),
    };
    match begun {
        Ok(log) => serve(rt, endpoint, history, log).await,
        Err(refused) => {
            history.refused.borrow_mut().insert(endpoint.node, refused.clone());
            rt.halt(&refused)
        }
    }
}

/// Increments the start counter on disk before anything else runs. Rejects a disk whose counter is
/// behind, because it has lost later votes and acknowledgements.
async fn count_start(rt: &Runtime, history: &History, endpoint: &Endpoint) -> Result<(), String> {
    let error = |error: IoError| error.to_string();
    let dir = PathBuf::from(format!("/data/starts-{:02}", endpoint.log_dir));
    rt.create_dir_all(&dir).await.map_err(error)?;
    for parent in ["/", "/data"] {
        rt.sync_dir(Path::new(parent)).await.map_err(error)?;
    }
    // One empty file, whose name is the count.
    let names = rt.list(&dir).await.map_err(error)?;
    let there = names.iter().filter_map(|name| name.parse::<u64>().ok()).max().unwrap_or(0);
    let key = (endpoint.node, endpoint.log_dir);
    if there < history.starts.borrow().get(&key).copied().unwrap_or(0) {
        return Err("the disk is older than the last start".into());
    }
    drop(rt.open(&dir.join((there + 1).to_string()), Open::Create).await.map_err(error)?);
    rt.sync_dir(&dir).await.map_err(error)?;
    history.starts.borrow_mut().insert(key, there + 1);
    for name in names {
        rt.remove(&dir.join(name)).await.map_err(error)?;
    }
    Ok(())
}

async fn serve(rt: Runtime, endpoint: Endpoint, history: Rc<History>, log: Log) {
    let Endpoint { node: me, log_dir, peers, at } = endpoint;
    let driver = Driver::start(rt.clone(), log.clone(), history.settings.raft.clone());
    let seen = Rc::clone(&history);
    driver.on_committed(move |group, entry| {
        let found = (entry.term, entry.data.clone());
        let mut committed = seen.committed.borrow_mut();
        let first = committed.entry((group, entry.index)).or_insert_with(|| found.clone());
        assert!(
            *first == found,
            "entry {} of group {group} is committed twice, in terms {} and {}",
            entry.index,
            first.0,
            found.0
        );
    });
    for group in history.groups_of(log_dir) {
        match driver.stored_replica_id(group) {
            Some(old) if old < history.replica(group, me) => {
                driver.retire(group, "replaced by a new replica".into())
            }
            Some(_) => driver.open(group).unwrap(),
            None => {}
        }
        for n in 0..=PLAIN {
            let (rt, driver, history) = (rt.clone(), driver.clone(), Rc::clone(&history));
            rt.clone().spawn("producer", SchedulingClass::Serve, async move {
                if n == 0 {
                    resend(rt, driver, group, history).await
                } else {
                    send(rt, driver, group, history).await
                }
            });
        }
        let (rt, reader, log) = (rt.clone(), (driver.clone(), Rc::clone(&history)), log.clone());
        rt.clone().spawn("reader", SchedulingClass::Serve, async move {
            read_on(rt, reader, log, group).await
        });
    }
    let (watch, log_too) = ((rt.clone(), driver.clone(), Rc::clone(&history)), log.clone());
    rt.spawn("watch", SchedulingClass::Serve, async move {
        reconcile(watch, log_too, (me, log_dir)).await
    });
    for (to, at) in peers {
        link(&driver, to, move || {
            Some((
                at,
                Handshake {
                    cluster: CLUSTER,
                    from: me,
                    to,
                    log_dir: u32::from(log_dir),
                    disk_generation: 0,
                    start: 0,
                },
            ))
        });
    }
    let listener = rt.listen(at).await.unwrap();
    history.log_dirs.borrow_mut().insert((me, log_dir), (log, driver.clone()));
    loop {
        let Ok(conn) = listener.accept().await else { continue };
        let driver = driver.clone();
        rt.spawn("peer", SchedulingClass::Serve, async move {
            // Broken connections are expected.
            let (mut read, mut write) = conn.split();
            let of =
                |wanted: &Handshake| (wanted.log_dir == u32::from(log_dir)).then(|| driver.clone());
            let _ = accept(
                &mut read,
                async |reply| write.send(&[reply]).await,
                BytesMut::new(),
                (CLUSTER, me),
                of,
            )
            .await;
        });
    }
}

/// Creates this node's replicas, moves the groups it leads to their target nodes, and checks that
/// each term has one leader.
async fn reconcile(
    (rt, driver, history): (Runtime, Driver, Rc<History>),
    log: Log,
    (me, log_dir): (NodeId, u16),
) {
    loop {
        rt.sleep(Duration::from_millis(20)).await;
        for group in history.groups_of(log_dir) {
            let (first, wanted) = (&history.first[&group], history.wanted.borrow()[&group].clone());
            if log.replica(group).is_none() && (first.contains_key(&me) || wanted.contains(&me)) {
                let all = first.iter().map(|(node, id)| (*id, *node)).collect();
                match driver.create(
                    group,
                    history.settings.group.clone(),
                    &Membership::first(history.replica(group, me), all),
                ) {
                    // A corrupt predecessor may still be being deleted, and a small journal may be
                    // full.
                    Ok(())
                    | Err(
                        LogError::Dropping { .. }
                        | LogError::Full { .. }
                        | LogError::DiskFull { .. },
                    ) => {}
                    Err(error) => panic!("failed to create a replica of group {group}: {error}"),
                }
            }
            rebuild(&driver, &log, &history, (group, me), wanted.len());
            let once_in = history.settings.trim_once_in;
            if let Some(state) = log.state(group).filter(|_| {
                once_in > 0 && !history.clients_paused.get() && rt.rand().is_multiple_of(once_in)
            }) {
                let retained = state.high_watermark.0.saturating_sub(state.start_offset.0);
                // Retried later if the log has no capacity.
                let _ = log.trim(group, Offset(state.start_offset.0 + rt.rand() % (retained + 1)));
            }
            let Some(status) = driver.status(group).filter(|status| status.leads) else { continue };
            let leader =
                *history.leaders.borrow_mut().entry((group, status.term)).or_insert(status.me);
            assert_eq!(leader, status.me, "group {group} has two leaders in term {}", status.term);
            rearrange(&driver, &history, group, &wanted);
        }
    }
}

/// Rebuilds a broken replica as the catalog would: assigns a new replica id, and drops the old data
/// once a peer addresses that id.
fn rebuild(
    driver: &Driver,
    log: &Log,
    history: &History,
    (group, me): (GroupId, NodeId),
    wanted: usize,
) {
    let (Some(_), Some(old)) = (driver.broken(group), driver.stored_replica_id(group)) else {
        return;
    };
    let new = history.replica(group, me);
    if old == new && wanted > 2 {
        history.mark("replicas found damaged");
        *history.rebuilds.borrow_mut().entry((group, me)).or_default() += 1;
    } else if driver.is_addressed(group, new) && log.drop_group(group).is_ok() {
        driver.close(group);
        history.mark("replicas rebuilt");
    }
}

/// Moves a group one step towards its target nodes: learners first, then all voters at once.
fn rearrange(driver: &Driver, history: &History, group: GroupId, wanted: &BTreeSet<NodeId>) {
    let (Some(members), Some(matched)) = (driver.members(group), driver.matched(group)) else {
        return;
    };
    let (voters, learners) = (&members.conf.voters, &members.conf.learners);
    let missing: Vec<NodeId> = wanted
        .iter()
        .filter(|node| !voters.contains(&history.replica(group, **node)))
        .copied()
        .collect();
    let applied = driver.status(group).map_or(0, |status| status.applied.0);
    let caught_up = |id: &RaftId| matched.get(id).is_some_and(|index| index.0 + 50 > applied);
    let changes: Vec<Change> = if let Some(node) =
        missing.iter().find(|node| !learners.contains(&history.replica(group, **node)))
    {
        vec![Change::AddLearner(history.replica(group, *node), *node)]
    } else if missing.iter().all(|node| caught_up(&history.replica(group, *node))) {
        // Includes a learner whose disk was replaced before its promotion.
        let gone = voters
            .iter()
            .chain(learners)
            .filter(|id| !wanted.iter().any(|node| history.replica(group, *node) == **id));
        let come =
            missing.iter().map(|node| Change::AddVoter(history.replica(group, *node), *node));
        come.chain(gone.map(|id| Change::Remove(*id))).collect()
    } else {
        return;
    };
    if !changes.is_empty() {
        // Another change may be under way.
        let _ = driver.change(group, &changes);
    }
}
