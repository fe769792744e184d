//! The clients that change documents. Each write adds its id to a list, so its fate can be traced.

use super::{
    plan::{Content, Subject},
    workload::{Client, PATIENCE, SimCore, Verdict},
};
use millpond_bson::{Document, DocumentRef, Value, doc};
use millpond_metadata::catalog::{Namespace, regions::Mode};
use millpond_query::{Code, pipeline::Find};
use millpond_router::{Caller, CursorOptions, DocumentError, ReadOptions};
use millpond_runtime::Rt;
use millpond_shard::{Action, Modify, ReadConcern, Statement, TransactionId, Write};

/// The documents of a collection that the clients change.
const KEYS: u64 = 4;
/// The attempts of a retryable write, at most.
const ATTEMPTS: usize = 4;

pub(super) fn namespace(name: &str) -> Namespace {
    Namespace::parse(name).unwrap()
}

/// Returns the ids of the writes that a document has.
pub(super) fn ids_in(document: DocumentRef<'_>) -> Vec<u64> {
    let list = document.get("list").and_then(|list| list.as_array());
    list.into_iter().flatten().map(|id| id.as_i64().unwrap() as u64).collect()
}

/// Returns the documents that match a filter, in the order of their `_id`s.
pub(super) async fn find(core: SimCore, name: &str, filter: Document) -> Option<Vec<Document>> {
    read(core, name, filter, ReadConcern::Linearizable).await
}

/// The same with any read concern.
pub(super) async fn read(
    core: SimCore,
    name: &str,
    filter: Document,
    concern: ReadConcern,
) -> Option<Vec<Document>> {
    let (caller, find) = (caller_at(&core, None), Find { filter, ..Find::default() });
    let (documents, find) = (core.documents(&caller), Find { sort: doc! {"_id": 1}, ..find });
    let options = ReadOptions { concern, ..ReadOptions::default() };
    let query = documents.queries().find(&namespace(name), &find, &options).await.ok()?;
    let all = CursorOptions { batch_size: Some(1 << 20), ..CursorOptions::default() };
    Some(documents.queries().open(query, all).await.ok()?.documents)
}

pub(super) fn caller_at(core: &SimCore, session: Option<[u8; 16]>) -> Caller {
    let deadline = Some(core.rt.mono() + PATIENCE.as_nanos() as u64);
    Caller { session, deadline, ..Caller::default() }
}

pub(super) fn update(filter: Document, update: Document, upsert: bool) -> Statement {
    let (update, array_filters) = (update.into(), Vec::new());
    Modify::new(filter, Action::Update { update, array_filters, constants: None, upsert }).into()
}

/// Returns the statement that adds an id to a document.
pub(super) fn addition(subject: Subject, key: u32, id: u64) -> Statement {
    let change = match (subject.content, id as i64) {
        (Content::Sums, id) => doc! {"$addToSet": {"list": id}, "$inc": {"sum": id}},
        (_, id) => doc! {"$push": {"list": id}},
    };
    update(doc! {"_id": key as i32}, change, true)
}

impl Client {
    pub(super) async fn change_documents(self, subject: Subject) {
        self.repeat(Some(subject.name), async || {
            let key = self.below(KEYS) as u32;
            match (self.below(8), subject.content) {
                _ if self.core_with(subject.name).is_none() => {}
                (0, Content::Sums) => self.pull(subject).await,
                // Half of the documents keep all their ids.
                (0, _) => self.delete(subject, key / 2).await,
                (1, _) => self.add_to_two(subject, key).await,
                _ => self.add(subject, key).await,
            }
        })
        .await;
    }

    fn session(&self, subject: Subject) -> Option<[u8; 16]> {
        let mut session = [self.region; 16];
        session[..subject.name.len()].copy_from_slice(subject.name.as_bytes());
        Some(session)
    }

    pub(super) fn transaction_id(&self, subject: Subject, number: u64) -> Option<TransactionId> {
        Caller { session: self.session(subject), ..Caller::default() }.transaction_id(number)
    }

    /// Sends a statement once. It counts as refused if it has changed nothing.
    pub(super) async fn write(
        &self,
        subject: Subject,
        statement: Statement,
        retry_id: Option<TransactionId>,
    ) -> Verdict {
        let Some(core) = self.core_with(subject.name) else { return Verdict::Refused };
        let write = Write { statements: vec![statement], retry_id, ..Write::default() };
        let response = self.call(core, async move |core| {
            let caller = caller_at(&core, None);
            core.documents(&caller).writes().write(&namespace(subject.name), write, true).await
        });
        match response.await {
            Some(Ok(written)) => {
                let outcome = &written.outcomes[0];
                assert!(outcome.error.is_none(), "{subject:?}: {outcome:?}");
                if outcome.count == 0 { Verdict::Refused } else { self.acknowledged() }
            }
            Some(Err(DocumentError::Unavailable { maybe_applied: false, .. })) => Verdict::Refused,
            Some(Err(DocumentError::Failed(error))) => {
                assert_eq!(error.code, Code::INCOMPLETE_TRANSACTION_HISTORY, "{subject:?}");
                Verdict::Unknown
            }
            _ => Verdict::Unknown,
        }
    }

    /// Adds an id. A retry goes to any region, unless all regions write.
    async fn add(&self, subject: Subject, key: u32) {
        let (id, mut write) = self.begin(subject, vec![key]);
        let retry_id = self.transaction_id(subject, id).filter(|_| self.below(2) == 0);
        write.verdict = self.write(subject, addition(subject, key, id), retry_id).await;
        for _ in 1..ATTEMPTS {
            // An acknowledgement is sometimes lost on its way.
            if retry_id.is_none() || write.verdict > Verdict::Unknown && self.below(8) > 0 {
                break;
            }
            self.back_off().await;
            let client = if subject.mode == Mode::Active { self.clone() } else { self.moved() };
            let verdict = client.write(subject, addition(subject, key, id), retry_id).await;
            write.verdict = write.verdict.max(verdict);
        }
        self.record(id, write);
    }

    /// Adds an id to two documents in a transaction.
    async fn add_to_two(&self, subject: Subject, key: u32) {
        let (id, mut write) = self.begin(subject, vec![key, (key + 1) % KEYS as u32]);
        let statements = write.keys.iter().map(|key| addition(subject, *key, id)).collect();
        let Some(core) = self.core_with(subject.name) else { return };
        let session = self.session(subject);
        let response = self.call(core, async move |core| {
            let caller = caller_at(&core, session);
            let (outside, number) = (core.documents(&caller), caller.transaction_id(id)?);
            let step =
                outside.transactions().start_transaction(number, ReadConcern::Committed).ok()?;
            let (within, write) = (step.caller(&caller), Write { statements, ..Write::default() });
            let written =
                core.documents(&within).writes().write(&namespace(subject.name), write, true).await;
            written.ok().filter(|it| it.outcomes.iter().all(|it| it.error.is_none()))?;
            Some(outside.transactions().commit_transaction(number, step.succeed()).await)
        });
        write.verdict = match response.await {
            Some(Some(Ok(_))) => {
                self.mark("transactions");
                self.acknowledged()
            }
            Some(None) => Verdict::Refused,
            Some(Some(Err(DocumentError::Failed(it)))) if it.code == Code::NO_SUCH_TRANSACTION => {
                Verdict::Refused
            }
            _ => Verdict::Unknown,
        };
        self.record(id, write);
    }

    /// Deletes a document unless it has changed since it was read, so the removed ids are known.
    async fn delete(&self, subject: Subject, key: u32) {
        let Some(core) = self.core_with(subject.name) else { return };
        let read = async move |core| find(core, subject.name, doc! {"_id": key as i32}).await;
        let Some(found) = self.call(core, read).await.flatten().and_then(|mut all| all.pop())
        else {
            return;
        };
        let ids = ids_in(found.view());
        let list = Vec::from_iter(ids.iter().map(|id| Value::from(*id as i64)));
        let delete = Modify::new(doc! {"_id": key as i32, "list": list}, Action::Delete);
        if self.write(subject, delete.into(), None).await != Verdict::Refused {
            self.mark("deletes");
            // The delete can lose a conflict.
            let removed = ids.into_iter().map(|id| ((key, id), Verdict::Unknown));
            self.workload.history.borrow_mut().removed.extend(removed);
        }
    }

    /// Removes the last id that this client has added from its set and its sum.
    async fn pull(&self, subject: Subject) {
        let last = {
            let history = self.workload.history.borrow();
            let mut own = history.writes.iter().rev().filter(|(_, it)| it.region == self.region);
            own.find(|(_, it)| it.subject == subject && it.verdict > Verdict::Unknown)
                .map(|(id, it)| (it.keys[0], *id))
                .filter(|last| !history.removed.contains_key(last))
        };
        let Some((key, id)) = last else { return };
        let filter = doc! {"_id": key as i32, "list": id as i64};
        let change = doc! {"$pull": {"list": id as i64}, "$inc": {"sum": -(id as i64)}};
        let verdict = self.write(subject, update(filter, change, false), None).await;
        if verdict != Verdict::Refused {
            self.mark("elements removed");
            self.workload.history.borrow_mut().removed.insert((key, id), verdict);
        }
    }
}
