//! Fetches on a whole core: what is returned at each position of a partition.

use super::*;
use crate::{
    meta::Change,
    offset_lookup::OffsetQuery,
    read::{ReadPosition, ReadRequest},
    startup::tests::{NODE, core},
};
use millpond_batch::{Builder, Compression, Producer, builder::NO_HEADERS};
use millpond_partition::{OffsetTarget, failure::code_of};
use millpond_runtime::sim::Sim;
use millpond_wire::messages::{Code, CreateTopic};
use std::num::NonZeroU32;

type Node = Rc<Core>;

/// Runs a test on a core that has the topic `t` with one partition.
fn run<F: Future<Output = ()> + 'static>(test: impl FnOnce(Node) -> F + 'static) {
    let sim = Sim::new(1);
    let done = sim.block_on(NODE, |rt| async move {
        let core = core(rt).await.expect("a first start");
        let create = CreateTopic { name: "t".into(), partitions: 1, ..CreateTopic::default() };
        core.change(Change::Create(create)).await.expect("created");
        test(core).await;
    });
    done.expect("the simulation completes");
}

fn partition(core: &Node) -> Rc<Partition> {
    core.partition(core.route("t").expect("known").partitions[0].group).expect("here")
}

/// Appends one batch of `records` records, transactional if `producer_id` is set, and waits for the
/// sync.
async fn append(core: &Node, records: usize, producer_id: Option<i64>) {
    let mut builder = Builder::new(Compression::None, 100);
    if producer_id.is_some() {
        builder.set_transactional();
    }
    (0..records).for_each(|_| builder.append(core.rt.wall_ms(), None, Some(b"value"), NO_HEADERS));
    let batch = builder
        .build(producer_id.map(|id| Producer { id, epoch: 0, base_sequence: 0 }))
        .expect("built");
    let header = millpond_batch::check(&batch).expect("just built");
    let partition = partition(core);
    partition
        .append(batch, header, core.rt.wall_ms())
        .expect("taken")
        .wait_durable(&partition.log)
        .await
        .expect("synced");
}

/// A batch of one record.
fn batch(core: &Node) -> bytes::BytesMut {
    let mut builder = Builder::new(Compression::None, 100);
    builder.append(core.rt.wall_ms(), None, Some(b"value"), NO_HEADERS);
    builder.build(None).expect("built")
}

/// Result of a fetch from a position that does not wait: the number of bytes, or the error.
async fn fetch(core: &Node, offset: u64, committed: bool) -> Result<usize, Code> {
    let part = ReadPosition {
        topic: "t".into(),
        offset: Offset(offset),
        bytes_max: NonZeroU32::new(1),
        ..ReadPosition::default()
    };
    let request = ReadRequest { partitions: vec![part], committed, ..ReadRequest::default() };
    let mut working = core.memory.requests().take(1000).await;
    let fetched = core.fetch(&request, 1000, &mut working).await;
    let partition = fetched.partitions.into_iter().next().expect("one was asked for");
    partition.error.map_or(Ok(partition.bytes), |error| Err(code_of(&error)))
}

#[test]
fn positions_outside_the_log_are_out_of_range_at_both_isolation_levels() {
    run(|core| async move {
        append(&core, 2, None).await;
        append(&core, 3, None).await;
        append(&core, 4, Some(7)).await;
        append(&core, 1, None).await;
        partition(&core).delete_before(Offset(2)).await.expect("deleted");
        let state = partition(&core).state().expect("there");
        assert_eq!(
            (state.start_offset, state.stable_offset, state.high_watermark),
            (Offset(2), Offset(5), Offset(10))
        );
        for committed in [false, true] {
            let readable = if committed { 2..5 } else { 2..10 };
            for offset in (0..13).chain([100, u64::MAX]) {
                let fetched = fetch(&core, offset, committed).await;
                match offset {
                    offset if readable.contains(&offset) => {
                        assert!(fetched.is_ok_and(|len| len > 0), "{offset}, committed {committed}")
                    }
                    2..=10 => assert_eq!(fetched, Ok(0), "{offset}, committed {committed}"),
                    _ => assert_eq!(
                        fetched,
                        Err(Code::OffsetOutOfRange),
                        "{offset}, committed {committed}"
                    ),
                }
            }
        }
    });
}

/// With `acks=1` the ack precedes the sync. A following end offset lookup or zero-wait fetch finds
/// the record, but it is never visible before the sync.
#[test]
fn acks_1_records_are_visible_to_the_next_read() {
    run(|core| async move {
        for offset in 0..3 {
            let acked = core.produce("t", 0, batch(&core), false, None).await;
            assert!(acked.is_ready() && acked.into_result().is_ok());
            assert_eq!(
                partition(&core).state().expect("there").high_watermark,
                Offset(offset),
                "it is not synced"
            );
            if offset == 1 {
                assert!(fetch(&core, offset, true).await.is_ok_and(|len| len > 0));
            }
            let query = OffsetQuery {
                topic: "t",
                partition: 0,
                target: OffsetTarget::Latest,
                committed: false,
                leader_epoch: None,
            };
            let found = core.find_offsets(&[query]).await.remove(0).expect("found");
            assert_eq!(found.offset, Offset(offset + 1));
            assert_eq!(partition(&core).state().expect("there").high_watermark, Offset(offset + 1));
        }
    });
}
