//! Disks that fill up: history yields and writers slow down, and what frees space always works.

use crate::{
    nodes::{Nodes, is_healthy},
    quiet::on_node,
    schedule::{Fault, Schedule},
    wait::Wait,
};
use millpond_bson::{Document, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_node::{Core, meta::Change};
use millpond_query::Code;
use millpond_router::{Caller, DocumentError};
use millpond_runtime::{NodeId, Rt};
use millpond_shard::{Action, Modify, Statement, Write};
use millpond_wire::messages::{CreateTopic, DeleteTopic, Done, Kind};
use std::{rc::Rc, time::Duration};

const DISK_BYTES: u64 = 48 << 20;
const DOCUMENT_BYTES: usize = 20_000;
const SECOND: u64 = 1_000_000_000;

type SimCore = Rc<Core>;

fn name(collection: &str) -> Namespace {
    Namespace::new("d", collection).unwrap()
}

fn start(count: u64) -> Nodes {
    let (all, steps) = (Vec::from_iter((1..=count).map(NodeId)), Vec::new());
    let schedule = Schedule { seed: 1, nodes: all, cores: 1, partitions: 0, leases: false, steps };
    let nodes = Nodes::new(&schedule, |_| ());
    for node in &schedule.nodes {
        nodes.sim.node(*node).disk().set_quota(Some(DISK_BYTES));
        nodes.boot(*node);
    }
    let is_complete = |it: &_| is_healthy(it) && it.nodes.len() == count as usize;
    nodes.until("the nodes have joined", || nodes.health(is_complete));
    nodes
}

/// Returns a document that does not compress.
fn large(core: &SimCore, id: u64) -> Document {
    let words = (0..DOCUMENT_BYTES / 8).flat_map(|_| core.rt.rand().to_le_bytes());
    doc! {"_id": id as i64, "data": ValueRef::Binary { subtype: 0, bytes: &Vec::from_iter(words) }}
}

/// Executes a statement. Returns false if the disk is full.
async fn write(core: &SimCore, to: &str, statement: Statement) -> Result<bool, DocumentError> {
    let (caller, write) =
        (Caller::default(), Write { statements: vec![statement], ..<_>::default() });
    let error = match core.documents(&caller).writes().write(&name(to), write, true).await {
        Ok(mut written) => written.outcomes.remove(0).error.map(|error| (*error).into()),
        Err(error) => Some(error),
    };
    match error {
        Some(DocumentError::Failed(it)) if it.code == Code::OUT_OF_DISK_SPACE => Ok(false),
        error => error.map_or(Ok(true), Err),
    }
}

fn replace(core: &SimCore, id: u64) -> Statement {
    let (update, array_filters) = (large(core, id).into(), Vec::new());
    let action = Action::Update { update, array_filters, constants: None, upsert: true };
    Modify::new(doc! {"_id": id as i64}, action).into()
}

/// Fills the disk with live documents.
async fn fill(core: &SimCore) -> Result<(), DocumentError> {
    for id in 0..DISK_BYTES / DOCUMENT_BYTES as u64 {
        if !write(core, "junk", replace(core, id)).await? {
            return Ok(());
        }
    }
    panic!("the disk has accepted more than its size");
}

/// Returns the seconds until a document is accepted.
async fn seconds_refused(core: &SimCore) -> Result<u64, DocumentError> {
    let began = core.rt.mono();
    while !write(core, "kept", replace(core, 0)).await? && core.rt.mono() - began < 100 * SECOND {
        core.rt.sleep(Duration::from_secs(1)).await;
    }
    Ok((core.rt.mono() - began) / SECOND)
}

#[test]
fn updates_of_few_documents_are_never_refused() {
    on_node(&start(1), async |core| {
        for round in 0..3 * DISK_BYTES / DOCUMENT_BYTES as u64 {
            assert!(write(&core, "hot", replace(&core, round % 50)).await?, "update {round}");
        }
        assert!(core.shards.snapshot().writes_slowed > 0);
        Ok(())
    });
}

#[test]
fn deletes_and_drops_free_a_full_disk_within_seconds() {
    // After a long pause, a single node doubts its clock.
    let nodes = start(1);
    nodes.run_for(Duration::from_secs(120));
    nodes.perform(&Fault::Kill(NodeId(1)));
    nodes.perform(&Fault::JumpClock(NodeId(1), 86_400_000));
    on_node(&nodes, async |core| {
        write(&core, "kept", replace(&core, 0)).await?;
        fill(&core).await?;
        let delete = Modify { multi: true, ..Modify::new(doc! {}, Action::Delete) };
        assert!(write(&core, "junk", delete.into()).await?);
        assert!(seconds_refused(&core).await? < 30);
        fill(&core).await?;
        assert!(
            core.documents(&Caller::default()).namespaces().drop_collection(&name("junk")).await?
        );
        assert!(seconds_refused(&core).await? < 10);
        Ok(())
    });
}

#[test]
fn cluster_with_full_disks_restarts_reads_and_deletes() {
    let nodes = start(3);
    on_node(&nodes, async |core| {
        core.change(Change::Create(CreateTopic { name: "t".into(), ..<_>::default() })).await?;
        write(&core, "junk", replace(&core, 0)).await?;
        write(&core, "kept", replace(&core, 0)).await
    });
    for node in &nodes.schedule.nodes {
        nodes.perform(&Fault::FillDisk(*node));
        nodes.perform(&Fault::Kill(*node));
    }
    let serves = |(_, core): &(NodeId, SimCore)| !core.lifecycle.is_catching_up();
    nodes
        .until("all nodes serve", || nodes.cores.all().iter().filter(|it| serves(it)).count() == 3);
    on_node(&nodes, async |core| {
        let caller = Caller::default();
        assert!(!write(&core, "kept", replace(&core, 1)).await?, "the disk is not full");
        let documents = core.documents(&caller);
        assert_eq!(
            documents.statistics().totals(&name("kept")).await?.map(|it| it.documents),
            Some(1)
        );
        documents.namespaces().drop_collection(&name("junk")).await
    });
    let request = || DeleteTopic { name: "t".into(), ..<_>::default() };
    nodes.until("the topic is deleted", || {
        let kind = Kind::DeleteTopic;
        let delete = |at: &_| nodes.call::<Done>(*at, kind, request()).is_ok();
        nodes.history.servers.iter().any(delete)
    });
}
