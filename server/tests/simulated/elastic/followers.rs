//! The change stream and the consumers of the collection.

use super::{
    clients::{COLLECTION, Client, namespace},
    history::{Event, State, field},
};
use millpond_batch::{DecompressLimits, Header, records};
use millpond_bson::{Document, ValueRef, array, json};
use millpond_node::{
    offset_lookup::OffsetQuery,
    read::{ReadPosition, ReadRequest},
};
use millpond_partition::OffsetTarget;
use millpond_query::Code;
use millpond_router::{Batch, CursorOptions, DocumentError, ReadOptions, Result};
use millpond_runtime::Offset;
use millpond_shard::CommitTime;
use std::num::NonZeroU32;

/// Follows the collection until it has reported the last state. Resumes now and then, and after errors.
pub(super) async fn watch(client: Client) {
    let (mut token, mut cursor, mut passed) = (None::<Document>, 0, CommitTime::default());
    while client.workload.history.borrow().last.as_ref().is_none_or(|(time, _)| passed < *time) {
        match next_events(&client, cursor, token.clone()).await {
            Ok(Batch { cursor: id, documents, resume_token, .. }) => {
                let mut history = client.workload.history.borrow_mut();
                history.events.extend(documents.iter().map(event_of));
                if token.is_some() && cursor == 0 {
                    client.mark("streams resumed");
                }
                let position =
                    millpond_query::ResumeToken::parse(resume_token.as_ref().unwrap().view())
                        .unwrap();
                passed = CommitTime(position.passed_time());
                history.stream_began.get_or_insert(passed);
                (token, cursor) = (resume_token, if client.below(10) == 0 { 0 } else { id });
            }
            Err(error) => {
                assert!(
                    !matches!(&error, DocumentError::Failed(it) if it.code != Code::CURSOR_NOT_FOUND),
                    "{error:?}"
                );
                cursor = 0;
            }
        }
        client.pause([5, 5, 500][client.below(3)]).await;
    }
}

async fn next_events(client: &Client, cursor: i64, token: Option<Document>) -> Result<Batch> {
    let size = 1 + client.below(100) as u64;
    let request = client.call(async move |core, caller| {
        let queries = core.documents(caller).queries();
        if cursor != 0 {
            return queries.get_more_within(cursor, COLLECTION, Some(size), Some(50_000_000)).await;
        }
        let token = token.as_ref().map(|token| ValueRef::Document(token.view()));
        let stages = array![{"$changeStream": {"resumeAfter": token}}];
        let query = queries
            .aggregate("shop", Some(&namespace()), stages.view(), &ReadOptions::default())
            .await?;
        queries.open(query, CursorOptions::default()).await
    });
    request.await
}

fn event_of(event: &Document) -> Event {
    let part = |of: &Document, name| Some(of.get(name)?.as_document()?.to_document());
    let updated = part(event, "updateDescription").and_then(|it| part(&it, "updatedFields"));
    Event {
        time: event.get("clusterTime").and_then(ValueRef::as_timestamp).unwrap().into(),
        id: field(&part(event, "documentKey").unwrap(), "_id"),
        takes_seat: part(event, "fullDocument").is_some_and(|it| it.contains_key("seat")),
        version: part(event, "fullDocument").or(updated).map(|it| field(&it, "n")),
    }
}

/// A consumer of all partitions, from offset 0.
pub(super) struct Consumer {
    /// Whether it runs beside the writers, and so must receive each change.
    is_running: bool,
    state: State,
}

impl Consumer {
    pub(super) fn running() -> Self {
        Self { is_running: true, state: State::new() }
    }

    pub(super) fn late() -> Self {
        Self { is_running: false, state: State::new() }
    }

    /// Reads until the writers have stopped and it has reached the ends. It must then have their state.
    pub(super) async fn run(mut self, client: Client) {
        let partitions = 1 + usize::from(client.workload.layout == super::Layout::Hashed);
        let (mut next, mut ends) = (vec![Offset(0); partitions], vec![None; partitions]);
        while next.iter().zip(&ends).any(|(next, end)| end.is_none_or(|end| *next < end)) {
            let partition = client.below(partitions);
            if ends[partition].is_none() && client.workload.history.borrow().last.is_some() {
                ends[partition] = end_of(&client, partition as u32).await;
            }
            if let Ok(after) = self.fetch(&client, partition as u32, next[partition]).await {
                next[partition] = after;
            }
            client.pause(if self.is_running && client.below(20) == 0 { 800 } else { 5 }).await;
        }
        // The log can still grow, by records that change no document.
        for (partition, offset) in client.workload.history.borrow().offsets.keys() {
            let end = ends[*partition as usize];
            assert!(Some(Offset(*offset)) < end, "offset {offset} is beyond the end, {end:?}");
        }
        let versions =
            |state: &State| Vec::from_iter(state.iter().map(|(id, it)| (*id, field(it, "n"))));
        assert_eq!(
            versions(&self.state),
            versions(&client.workload.history.borrow().last.as_ref().unwrap().1)
        );
    }

    /// Returns the offset of the next fetch.
    async fn fetch(&mut self, client: &Client, partition: u32, offset: Offset) -> Result<Offset> {
        let bytes_max = NonZeroU32::new([500, 5_000, 500_000][client.below(3)]);
        let fetched = client.call(async move |core, _| {
            let position = ReadPosition {
                topic: COLLECTION.into(),
                partition,
                offset,
                bytes_max,
                ..<_>::default()
            };
            let request =
                ReadRequest { partitions: vec![position], wait_ms_max: 30, ..<_>::default() };
            let mut permit = core.memory.requests().take(1024).await;
            let mut fetched = core.fetch(&request, 1 << 20, &mut permit).await;
            let read = fetched.partitions.remove(0);
            let failure = read.error.map(millpond_wire::messages::Failure::from);
            assert!(failure.as_ref().is_none_or(|it| !it.is_final()), "{failure:?}");
            Ok((fetched.batches, read.next_offset))
        });
        let (batches, next) = fetched.await?;
        let mut history = client.workload.history.borrow_mut();
        for batch in batches.iter().filter(|it| !Header::parse(it).unwrap().is_control()) {
            for record in records(batch, DecompressLimits::default()).unwrap().map(Result::unwrap) {
                let text = |bytes| str::from_utf8(bytes).unwrap();
                let id: i64 = text(record.key.as_ref().unwrap()).parse().unwrap();
                let document =
                    record.value.as_ref().map(|it| json::parse_document(text(it)).unwrap());
                let change =
                    (id, document.as_ref().map(|it| (field(it, "n"), field(it, "by") as u64)));
                assert!((offset.0..next.0).contains(&record.offset));
                let known = history.offsets.entry((partition, record.offset)).or_insert(change);
                assert_eq!(*known, change, "offset {} has two records", record.offset);
                if self.is_running {
                    history.records.push(change);
                }
                match document {
                    Some(document) => self.state.insert(id, document),
                    None => self.state.remove(&id),
                };
            }
        }
        Ok(next)
    }
}

async fn end_of(client: &Client, partition: u32) -> Option<Offset> {
    let found = client.call(async move |core, _| {
        let (topic, target) = (COLLECTION, OffsetTarget::Latest);
        let query = OffsetQuery { topic, partition, target, committed: false, leader_epoch: None };
        Ok(core.find_offsets(&[query]).await.remove(0).ok())
    });
    Some(found.await.ok()??.offset)
}
