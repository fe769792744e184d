//! A collection that keeps losing its name, while transfers and retried inserts write to it.
//!
//! - A committed transfer and an acknowledged insert have one receipt among all the collections that
//!   have had the name. Nothing has two, and an aborted transfer has none.
//! - A change stream reports each write of a transfer once and in order, or fails.
//! - A snapshot of the name has the same receipts whenever it is read, or fails.

use super::{
    clients::{Client, Command, Result},
    history::{History, Verdict},
};
use millpond_bson::{Document, ValueRef, array, doc};
use millpond_metadata::catalog::{DROPPED, Namespace};
use millpond_query::{Code, ResumeToken, pipeline::Find};
use millpond_router::{CursorOptions, DocumentError, ReadOptions};
use millpond_runtime::Rt;
use millpond_shard::{Action, CommitTime, Modify, ReadConcern, Statement, Write};
use std::collections::{BTreeMap, BTreeSet};

/// The age from which no delayed write can reach a dropped collection.
const SETTLED_MS: i64 = 6_000;
/// The events of one transfer. Its outbox comes and goes between the changes of its receipt.
const EVENTS: [&str; 4] = ["insert", "insert", "update", "delete"];

fn namespace() -> Namespace {
    Namespace::parse("bank.receipts").unwrap()
}

/// What the clients know of the receipts.
#[derive(Default)]
pub(super) struct Receipts {
    /// The transfers that write one.
    pub(super) of_transfers: BTreeSet<u64>,
    /// The other inserts, and whether each was acknowledged.
    inserts: BTreeMap<u64, bool>,
    /// The contents of the dropped collections, by their ids, from before any purge.
    dropped: BTreeMap<u64, Vec<u64>>,
    snapshots: Vec<(CommitTime, Vec<u64>)>,
    /// The operations that the stream has reported for each receipt.
    events: BTreeMap<u64, Vec<String>>,
    /// The periods, without their ends, that the stream claims to have covered.
    watched: Vec<(CommitTime, CommitTime)>,
    cursor: i64,
    token: Option<Document>,
}

impl Command {
    pub(super) async fn write_receipt(&self, id: u64) -> Result<()> {
        let (id, update) = (id as i64, doc! {"$set": {"is_sent": true}}.into());
        let send = Action::Update { update, array_filters: vec![], constants: None, upsert: false };
        let statements = vec![
            Statement::Insert(doc! {"_id": id}),
            Statement::Insert(doc! {"_id": -id}),
            Modify::new(doc! {"_id": id}, send).into(),
            Modify::new(doc! {"_id": -id}, Action::Delete).into(),
        ];
        self.write_receipts(Write { statements, ..Write::default() }).await
    }

    async fn write_receipts(&self, write: Write) -> Result<()> {
        let written =
            self.core.documents(&self.caller).writes().write(&namespace(), write, true).await?;
        written.outcomes.into_iter().find_map(|it| it.error).map_or(Ok(()), |it| Err((*it).into()))
    }

    async fn receipts(&self, name: &Namespace, concern: ReadConcern) -> Result<Vec<u64>> {
        let (documents, options) =
            (self.core.documents(&self.caller), ReadOptions { concern, ..<_>::default() });
        let query = documents.queries().find(name, &Find::default(), &options).await?;
        let all = CursorOptions { batch_size: Some(10_000), ..<_>::default() };
        let ids = documents.queries().open(query, all).await?.documents.into_iter();
        let ids = ids.map(|it| it.get("_id").unwrap().as_i64().unwrap());
        Ok(ids.map(|id| u64::try_from(id).expect("no read sees an outbox")).collect())
    }

    /// Purges the oldest dropped collection if it is settled, and first notes its contents.
    async fn purge(&self) -> Result<()> {
        let documents = self.core.documents(&self.caller);
        let mut oldest = documents.namespaces().dropped().await?;
        oldest.truncate(1);
        oldest.retain(|it| self.core.cluster_time().ms() - it.dropped_ms > SETTLED_MS);
        for it in &oldest {
            let name = Namespace::new(DROPPED, &format!("{:012}", it.id())).unwrap();
            let ids = self.receipts(&name, ReadConcern::Linearizable).await?;
            self.workload.receipts.borrow_mut().dropped.entry(it.id()).or_insert(ids);
            documents.namespaces().purge(&oldest, false).await?;
            self.workload.marks.mark("collections purged");
        }
        Ok(())
    }

    /// Returns the receipts in all collections that have or have had the name.
    pub(super) async fn all_receipts(&self) -> Result<Vec<u64>> {
        let documents = self.core.documents(&self.caller);
        let mut kept = self.workload.receipts.borrow().dropped.clone();
        for it in documents.namespaces().dropped().await? {
            let name = Namespace::new(DROPPED, &format!("{:012}", it.id())).unwrap();
            kept.insert(it.id(), self.receipts(&name, ReadConcern::Linearizable).await?);
        }
        let mut all = Vec::from_iter(kept.into_values().flatten());
        let archived = documents.metadata().collections("archive").await?;
        for name in archived.iter().map(|it| &it.namespace).chain([&namespace()]) {
            all.extend(self.receipts(name, ReadConcern::Linearizable).await?);
        }
        Ok(all)
    }
}

impl Client {
    /// Takes the name from its collection in one of the possible ways. Any attempt may fail.
    pub(super) async fn change_name(&self) {
        let (way, number) = (self.below(4), self.workload.marks.value());
        let change = async move |mut command: Command| {
            // A drop goes on without a shard only after the client has stopped waiting.
            command.caller.deadline = None;
            let _running = command.workload.name_changes.clone();
            let (documents, name) = (command.core.documents(&command.caller), namespace());
            match way {
                0 => documents.namespaces().drop_collection(&name).await.map(|_| "drops"),
                1 => {
                    let to = Namespace::new("archive", &number.to_string()).unwrap();
                    documents.namespaces().rename(&name, &to, false).await.map(|()| "renames")
                }
                2 => {
                    let (stages, options) = (array![{"$out": "receipts"}], ReadOptions::default());
                    let empty = Namespace::parse("bank.nothing").unwrap();
                    let query = documents.queries().aggregate(
                        "bank",
                        Some(&empty),
                        stages.view(),
                        &options,
                    );
                    documents.queries().open(query.await?, <_>::default()).await.map(|_| "outputs")
                }
                _ => command.purge().await.map(|()| "attempts to purge"),
            }
        };
        if let Ok(mark) = self.call(self.any_node(), change).await {
            self.workload.marks.mark(mark);
        }
    }

    /// Sends a retryable insert twice, as a driver does that has missed the reply.
    pub(super) async fn insert_receipt(&self) {
        let (marks, id) = (&self.workload.marks, self.workload.marks.value());
        self.workload.receipts.borrow_mut().inserts.insert(id, false);
        for _ in 0..2 {
            let insert = async move |command: Command| {
                let statements = vec![Statement::Insert(doc! {"_id": id as i64})];
                let retry_id = command.caller.transaction_id(id);
                command.write_receipts(Write { statements, retry_id, ..Write::default() }).await
            };
            match self.call(self.any_node(), insert).await {
                Ok(()) => drop(self.workload.receipts.borrow_mut().inserts.insert(id, true)),
                Err(DocumentError::Failed(it))
                    if it.code == Code::INCOMPLETE_TRANSACTION_HISTORY =>
                {
                    marks.mark("retries found at a former holder of the name");
                }
                Err(_) => {}
            }
            self.rt.sleep(std::time::Duration::from_millis(self.below(400) as u64)).await;
        }
    }

    /// Reads the receipts at a new time, or again at an earlier one.
    pub(super) async fn read_receipts(&self) {
        let earlier = {
            let all = &self.workload.receipts.borrow().snapshots;
            all.iter().rev().nth(self.below(3)).filter(|_| self.below(3) > 0).cloned()
        };
        let time = earlier.as_ref().map(|(time, _)| *time);
        let read = async move |command: Command| {
            let time = time.unwrap_or_else(|| command.core.cluster_time());
            Ok((time, command.receipts(&namespace(), ReadConcern::At(time)).await?))
        };
        let Ok(read) = self.call(self.any_node(), read).await else { return };
        match earlier {
            Some(earlier) => {
                assert_eq!(read, earlier, "a snapshot of the receipts has changed");
                self.workload.marks.mark("snapshots of receipts repeated");
            }
            None => self.workload.receipts.borrow_mut().snapshots.push(read),
        }
    }

    /// Reads a batch of a stream of the database. After a loss of history it starts again.
    pub(super) async fn watch_receipts(&self) {
        let (cursor, token) = {
            let receipts = self.workload.receipts.borrow();
            (receipts.cursor, receipts.token.clone())
        };
        let next = self.call(self.any_node(), async move |command| {
            let documents = command.core.documents(&command.caller);
            if cursor != 0 {
                let name = "bank.$cmd.aggregate";
                return documents
                    .queries()
                    .get_more_within(cursor, name, None, Some(80_000_000))
                    .await;
            }
            let token = token.as_ref().map(|token| ValueRef::Document(token.view()));
            let only_receipts = doc! {"ns.coll": "receipts", "documentKey": {"$exists": true}};
            let stages =
                array![{"$changeStream": {"resumeAfter": token}}, {"$match": only_receipts}];
            let query =
                documents.queries().aggregate("bank", None, stages.view(), &<_>::default()).await?;
            documents.queries().open(query, CursorOptions::default()).await
        });
        let next = next.await;
        let receipts = &mut *self.workload.receipts.borrow_mut();
        receipts.cursor = next.as_ref().map_or(0, |batch| batch.cursor);
        let batch = match next {
            Ok(batch) => batch,
            Err(DocumentError::Failed(it)) if it.code == Code::CHANGE_STREAM_HISTORY_LOST => {
                return receipts.token = None;
            }
            Err(_) => return,
        };
        let token = batch.resume_token.unwrap();
        let time = CommitTime(ResumeToken::parse(token.view()).unwrap().time);
        if receipts.token.replace(token).is_none() {
            receipts.watched.push((time, time));
        }
        receipts.watched.last_mut().unwrap().1 = time;
        for event in &batch.documents {
            let id = event.get("documentKey").unwrap().as_document().unwrap().get("_id").unwrap();
            let operation = event.get("operationType").unwrap().as_str().unwrap().to_owned();
            receipts.events.entry(id.as_i64().unwrap().unsigned_abs()).or_default().push(operation);
            self.workload.marks.mark("changes of receipts watched");
        }
    }
}

impl Receipts {
    /// Checks the observations against the receipts that exist, and the transfers that committed.
    pub(super) fn check(&self, all: &[u64], history: &History, committed: &BTreeSet<u64>) {
        let count = |id: &u64| all.iter().filter(|other| *other == id).count();
        let events = |id| self.events.get(id).cloned().unwrap_or_default();
        for (id, is_acknowledged) in &self.inserts {
            assert!((usize::from(*is_acknowledged)..=1).contains(&count(id)), "insert {id}");
            assert!(events(id).len() <= count(id), "events of insert {id}");
        }
        for id in &self.of_transfers {
            assert_eq!(count(id), usize::from(committed.contains(id)), "receipts of transfer {id}");
            let (seen, verdict) = (events(id), history.transfers[id].verdict);
            let is_covered = matches!(verdict, Verdict::Committed(time)
                if self.watched.iter().any(|(from, to)| *from < time && time < *to));
            let expected = match count(id) {
                0 => &[][..],
                _ if is_covered => &EVENTS,
                _ => &EVENTS[..seen.len().min(EVENTS.len())],
            };
            assert_eq!(seen, expected, "events of transfer {id}");
        }
    }
}

#[test]
fn snapshot_of_a_vacant_name_does_not_change_when_the_collection_is_created() {
    let cluster = super::cluster::Cluster::empty(1, 3, 1, 0);
    let workload = cluster.workload.clone();
    let [first, second] = cluster.on_any_core("both snapshots are read", |core| {
        let command = Command { core, caller: <_>::default(), workload: workload.clone() };
        async move {
            // The time of a node whose clock is ahead.
            let concern =
                ReadConcern::At(CommitTime::from_ms(command.core.cluster_time().ms() + 200));
            let first = command.receipts(&namespace(), concern).await.ok()?;
            let statements = vec![Statement::Insert(doc! {"_id": 1_i64})];
            command.write_receipts(Write { statements, ..Write::default() }).await.ok()?;
            Some([first, command.receipts(&namespace(), concern).await.ok()?])
        }
    });
    assert_eq!(first, second);
}
