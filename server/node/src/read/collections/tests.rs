//! The topic of a collection on a whole core.

use super::*;
use crate::{
    core::Core,
    meta::Change,
    read::{Fetched, ReadPosition, ReadRequest},
    startup::tests::{NODE, core},
};
use millpond_batch::{Builder, Compression, DecompressLimits, builder::single, records};
use millpond_bson::{doc, key};
use millpond_metadata::catalog::{Collection, CollectionChange, Namespace};
use millpond_runtime::{Offset, sim::Sim};
use millpond_shard::{
    CommitTime,
    record::{self, ChangeKind},
};
use millpond_wire::messages::{EndTransaction, TopicPartitions};
use std::rc::Rc;

type Node = Rc<Core>;

const TOPIC: &str = "shop.orders";

fn run<F: Future<Output = ()> + 'static>(test: impl FnOnce(Node) -> F + 'static) {
    let done = Sim::new(1).block_on(NODE, |rt| async move {
        let core = core(rt).await.expect("a first start");
        let namespace = Namespace::parse(TOPIC).expect("valid");
        let collection = Collection::new(namespace, [1; 16], Bytes::new(), None);
        core.change(Change::Collection(CollectionChange::Create(collection)))
            .await
            .expect("created");
        test(core).await;
    });
    done.expect("the simulation completes");
}

/// Appends a document with a string of `len` bytes, which are six times as many in JSON.
async fn insert(core: &Node, id: i32, len: usize) {
    let now_ms = core.rt.wall_ms();
    let mut change = record::Change::new(ChangeKind::Insert, key::encode(id).into());
    change.document = Some(doc! { "_id": id, "a": "\0".repeat(len) });
    change.time = CommitTime(CommitTime::from_ms(now_ms).0 + id as u64);
    let mut batch = Builder::new(Compression::None, 0);
    change.append_to(&mut batch);
    let batch = batch.build(None).expect("built");
    let header = Header::parse(&batch).expect("just built");
    let partition = core.route(TOPIC).expect("known").partitions[0].here.clone().expect("here");
    let mut pending = partition.append(batch, header, now_ms).expect("appended");
    pending.wait_durable(&partition.log).await.expect("synced");
}

async fn fetch(core: &Node, offset: Offset, replay: bool) -> Fetched {
    let position = ReadPosition { topic: TOPIC.into(), offset, ..ReadPosition::default() };
    let request = ReadRequest { partitions: vec![position], replay, ..ReadRequest::default() };
    core.fetch(&request, 4000, &mut core.memory.requests().take(1000).await).await
}

#[test]
fn rewritten_responses_keep_their_limit_and_are_charged() {
    run(|core| async move {
        for (id, len) in (0..).zip([200, 200, 200, 200, 3000, 0, 250_000, 0]) {
            insert(&core, id, len).await;
        }
        for replay in [false, true] {
            let (mut next, mut keys) = (Offset(0), Vec::new());
            while next < Offset(8) {
                let fetched = fetch(&core, next, replay).await;
                assert!(fetched.records == 1 || (1..=4000).contains(&fetched.bytes));
                assert_eq!(
                    core.memory.fetch_responses().used(),
                    fetched.bytes.next_multiple_of(1024)
                );
                for batch in &fetched.batches {
                    let records = records(batch, DecompressLimits::default()).expect("a batch");
                    keys.extend(records.flat_map(|record| record.expect("valid").key));
                }
                next = fetched.partitions[0].next_offset;
            }
            assert_eq!(keys.concat(), b"01234567");
        }
    });
}

#[test]
fn producers_trims_and_transactions_leave_the_log_unchanged() {
    run(|core| async move {
        insert(&core, 0, 0).await;
        let batch = single(0, b"key", None).expect("built");
        let produced = core.produce(TOPIC, 0, batch, true, None).await.into_result();
        assert!(matches!(produced, Err(NodeError::CollectionTopicWrite { .. })));
        let trim = millpond_wire::messages::DeleteRecords {
            topic: TOPIC.into(),
            before: 1,
            ..Default::default()
        };
        let trimmed = core.trim(trim).await;
        assert!(matches!(trimmed, Err(NodeError::CollectionTopicWrite { .. })));
        let partitions = vec![TopicPartitions { topic: TOPIC.into(), partitions: vec![0] }];
        let end = EndTransaction { producer_id: 7, number: 1, partitions, ..Default::default() };
        assert!(core.end_transaction_here(end).await.partitions.is_empty(), "nothing to retry");
        let read = fetch(&core, Offset(0), false).await.partitions.remove(0);
        assert_eq!((read.start_offset, read.high_watermark), (Offset(0), Offset(1)));
    });
}
