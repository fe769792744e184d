use super::{
    chunk::{ChunkOptions, entries},
    file::{Bound, SegmentFile},
    group::{GroupSegments, Mark},
    inspect, *,
};
use crate::{
    config::GroupConfig,
    entry::{Entry, EntryKind},
    error::LogError,
    trash::Trash,
    types::ReadLimits,
};
use bytes::Bytes;
use millpond_batch::{
    Builder, Compression, DecompressLimits, Producer, builder::NO_HEADERS, check, records, stamp,
};
use millpond_runtime::{GroupId, Index, NodeId, Offset, Open, Rt, Runtime, Term, sim::Sim};
use proptest::prelude::*;
use std::{path::PathBuf, rc::Rc};

mod compacting;
mod model;
mod reading;

const GROUP: GroupId = GroupId(7);
const NODE: NodeId = NodeId(1);

/// Timestamp, key and value.
type Row<'a> = (i64, Option<&'a [u8]>, Option<&'a [u8]>);

fn batch(base: u64, rows: &[Row<'_>]) -> Bytes {
    let mut builder = Builder::new(Compression::None, 256);
    for (time, key, value) in rows {
        builder.append(*time, *key, *value, NO_HEADERS);
    }
    let mut bytes = builder
        .build(Some(Producer { id: 1, epoch: 0, base_sequence: base as i32 }))
        .expect("a batch");
    stamp(&mut bytes, base, 1);
    bytes.freeze()
}

/// Returns `count` single-record entries from offset `base`, with values of `value` bytes.
fn make_entries(base: u64, count: u64, value: usize) -> Vec<Entry> {
    let value: Vec<u8> = (0..value).map(|n| (n * 7 % 251) as u8).collect();
    (0..count)
        .map(|n| Entry {
            index: Index(base + n + 1),
            term: Term(1),
            kind: EntryKind::Batch,
            base_offset: Offset(base + n),
            payload: batch(
                base + n,
                &[(
                    1_000 + (base + n) as i64,
                    Some(format!("key {}", n % 5).as_bytes()),
                    Some(&value),
                )],
            ),
        })
        .collect()
}

fn on_sim<T: 'static, F: Future<Output = T> + 'static>(task: impl FnOnce(Runtime) -> F) -> T {
    Sim::new(1).block_on(NODE, task).expect("the simulation ends well")
}

fn trash(rt: &Runtime) -> Rc<Trash> {
    Rc::new(Trash::new(rt, "/trash".into(), 4096))
}

fn fresh(rt: &Runtime) -> GroupSegments {
    GroupSegments::new(
        Rc::new(SegmentCache::new(rt.clone(), trash(rt), 4, 1 << 20)),
        PathBuf::from("/groups/7"),
        GROUP,
    )
}

fn small() -> GroupConfig {
    GroupConfig { segment_bytes: 12 * 1024, ..GroupConfig::default() }
}

const ALL: ReadLimits = ReadLimits { bytes_max: usize::MAX, end: Offset(u64::MAX) };

fn offsets(out: &crate::ReadOut) -> Vec<u64> {
    out.batches
        .iter()
        .flat_map(|b| {
            records(b, DecompressLimits::default())
                .expect("a batch")
                .map(|r| r.expect("a record").offset)
        })
        .collect()
}

async fn fill(group: &GroupSegments, runs: u64, each: u64, value: usize) -> Mark {
    // Parent directories are durable before any group exists.
    let rt = group.cache().rt();
    rt.create_dir_all("/groups".as_ref()).await.expect("create");
    rt.sync_dir("/".as_ref()).await.expect("sync");
    let mut mark = None;
    for run in 0..runs {
        let from = run * each;
        mark = Some(
            group
                .append(make_entries(from, each, value), Offset(from + each), &small(), 1, 10_000)
                .await
                .expect("append"),
        );
    }
    mark.expect("at least one run")
}

async fn reopen(rt: &Runtime, mark: Mark, start: u64) -> Result<GroupSegments, LogError> {
    let cache = Rc::new(SegmentCache::new(rt.clone(), trash(rt), 4, 1 << 20));
    GroupSegments::open(
        cache,
        PathBuf::from("/groups/7"),
        GROUP,
        Some(mark),
        Index(mark.next_offset.0),
        Offset(start),
    )
    .await
}

#[test]
fn single_record_batches_have_low_overhead() {
    let value = [b'x'; 128];
    let entries: Vec<_> = (0..1000_u64)
        .map(|n| Entry {
            index: Index(n + 1),
            term: Term(1),
            kind: EntryKind::Batch,
            base_offset: Offset(n),
            payload: batch(n, &[(1_700_000_000_000, None, Some(&value))]),
        })
        .collect();
    let chunk = encode_chunk(
        &entries,
        Offset(1000),
        ChunkOptions { group: GROUP, position: 4096, level: 0, block_bytes: 128 << 10 },
        &[],
    );
    let index = chunk.index.len() * format::INDEX_ENTRY_BYTES;
    let each = (chunk.bytes.len() + index) as f64 / 1000.0;
    assert!(each <= 240.0, "{each} bytes a record, block heads, padding and index shared out");
}

#[test]
fn appends_are_readable_across_segments_and_restarts() {
    on_sim(|rt| async move {
        let group = fresh(&rt);
        let mark = fill(&group, 12, 100, 200).await;
        assert!(group.sealed().len() >= 2, "small segments roll: {:?}", group.sealed());
        for group in [group, reopen(&rt, mark, 0).await.expect("opens")] {
            let all = group.read(Offset(0), ALL).await.expect("read");
            assert_eq!(offsets(&all), (0..1200).collect::<Vec<_>>());
            assert_eq!(all.next, Offset(1200));
            for from in [0, 1, 99, 100, 577, 1199] {
                let some = group
                    .read(Offset(from), ReadLimits { bytes_max: 2000, end: Offset(1190) })
                    .await
                    .expect("read");
                let got = offsets(&some);
                if from >= 1190 {
                    assert!(got.is_empty());
                    continue;
                }
                assert_eq!(got[0], from);
                assert!(
                    got.windows(2).all(|w| w[0] + 1 == w[1]) && *got.last().expect("some") < 1190
                );
                assert_eq!(some.next.0, got.last().expect("some") + 1);
            }
            for (ms, offset) in [(0, 0), (1_000, 0), (1_001, 1), (1_650, 650), (2_199, 1199)] {
                assert_eq!(
                    group.find_time(ms, Offset(0)).await.expect("find"),
                    Some((Offset(offset), 1_000 + offset as i64))
                );
            }
            assert_eq!(group.find_time(2_200, Offset(0)).await.expect("find"), None);
            assert_eq!(
                group.find_time(0, Offset(30)).await.expect("find"),
                Some((Offset(30), 1_030))
            );
            let (open, cached) = group.cache().used();
            assert!(open <= 4 && cached <= 1 << 20);
        }
    });
}

#[test]
fn trimmed_segments_go_and_stay_gone() {
    on_sim(|rt| async move {
        let group = fresh(&rt);
        let mark = fill(&group, 12, 100, 200).await;
        let first = group.sealed()[0];
        group.remove_before(Offset(first.next_offset.0 + 1)).await.expect("remove");
        let names = rt.list(group.dir()).await.expect("list");
        assert!(
            !names.contains(&first.name.to_string()) && names.len() == group.sealed().len() + 1
        );
        let start = first.next_offset.0 + 1;
        let group = reopen(&rt, mark, start).await.expect("opens");
        assert_eq!(group.read(Offset(start), ALL).await.expect("read").next, Offset(1200));
        group.remove_before(Offset(1200)).await.expect("remove");
        assert_eq!((group.bytes(), group.next_offset()), (0, None));
        group.remove_all().await.expect("remove");
        assert!(rt.list(group.dir()).await.is_err_and(|e| e.is_not_found()));
    });
}

/// A trim is journaled, a new segment with only Raft entries starts at the trim offset and is
/// journaled, and then the trim's deletion runs. Regression from the cluster simulator (seed
/// 39374): the new segment was deleted and the node failed to start.
#[test]
fn delayed_trim_keeps_the_segment_based_at_its_offset() {
    on_sim(|rt| async move {
        let group = fresh(&rt);
        fill(&group, 3, 10, 200).await;
        group.remove_unknown(Offset(30)).await.expect("remove");
        assert_eq!(group.next_offset(), None);
        let election = Entry {
            index: Index(31),
            term: Term(2),
            kind: EntryKind::Raft,
            base_offset: Offset(30),
            payload: Bytes::new(),
        };
        let mark =
            group.append(vec![election], Offset(30), &small(), 1, 10_000).await.expect("append");
        group.remove_before(Offset(30)).await.expect("remove");
        let group = reopen(&rt, mark, 30).await.expect("opens");
        group.open_active().await.expect("it is there").expect("and grows");
        group.remove_before(Offset(31)).await.expect("remove");
        assert_eq!((group.bytes(), group.next_offset()), (0, None));
    });
}

#[test]
fn segments_unknown_to_the_journal_are_removed_and_rewritten() {
    on_sim(|rt| async move {
        let group = fresh(&rt);
        let mark = fill(&group, 3, 100, 100).await;
        // Appended and sealed, but the node crashes before the journal records it.
        for run in 3..9 {
            group
                .append(
                    make_entries(run * 100, 100, 300),
                    Offset((run + 1) * 100),
                    &small(),
                    1,
                    10_000,
                )
                .await
                .expect("append");
        }
        let group = reopen(&rt, mark, 0).await.expect("opens");
        assert_eq!(group.next_offset(), Some(Offset(300)));
        assert_eq!(group.read(Offset(0), ALL).await.expect("read").next, Offset(300));
        for run in 3..9 {
            group
                .append(
                    make_entries(run * 100, 100, 250),
                    Offset((run + 1) * 100),
                    &small(),
                    1,
                    10_000,
                )
                .await
                .expect("append");
        }
        assert_eq!(
            offsets(&group.read(Offset(0), ALL).await.expect("read")),
            (0..900).collect::<Vec<_>>()
        );
    });
}

/// A full disk left an empty segment file, and a trim passed it before the retry.
#[test]
fn segments_before_the_start_are_removed_unread() {
    on_sim(|rt| async move {
        rt.create_dir_all("/groups".as_ref()).await.expect("create");
        rt.sync_dir("/".as_ref()).await.expect("sync");
        let group = fresh(&rt);
        let mark = group
            .append(make_entries(60, 5, 100), Offset(65), &small(), 1, 10_000)
            .await
            .expect("append");
        drop(group);
        let name = SegmentName { base_offset: Offset(54), generation: 0 };
        let begun = PathBuf::from("/groups/7").join(name.to_string());
        rt.open(&begun, Open::Create).await.expect("create");
        rt.sync_dir("/groups/7".as_ref()).await.expect("sync");
        let needed =
            reopen(&rt, mark, 57).await.map(|_| ()).expect_err("offsets from 57 on are missing");
        assert!(matches!(&needed, LogError::Corrupt { file, .. } if *file == begun), "{needed}");
        let group = reopen(&rt, mark, 60).await.expect("nothing of what is missing is needed");
        assert_eq!(
            offsets(&group.read(Offset(60), ALL).await.expect("read")),
            [60, 61, 62, 63, 64]
        );
        assert_eq!(rt.list("/groups/7".as_ref()).await.expect("list"), [mark.name.to_string()]);
    });
}

#[test]
fn corruption_is_reported_and_never_served() {
    let sim = Sim::new(3);
    let mark = sim
        .block_on(NODE, |rt| async move {
            let group = fresh(&rt);
            fill(&group, 6, 100, 100).await
        })
        .expect("the simulation ends well");
    let disk = sim.node(NODE).disk();
    let mut reported = 0;
    for (path, len) in disk.files() {
        let counts = if path.to_string_lossy().contains(&mark.name.to_string()) {
            mark.position
        } else {
            len
        };
        for n in 0..40 {
            let position = (n * 997 * 31 + 5) % counts;
            let damaged = path.clone();
            disk.flip(&damaged, position, 0x10).expect("flip");
            let outcome = sim
                .block_on(NODE, move |rt| async move {
                    let group = reopen(&rt, mark, 0).await?;
                    group.read(Offset(0), ALL).await
                })
                .expect("the simulation ends well");
            disk.flip(&damaged, position, 0x10).expect("flip back");
            match outcome {
                Ok(out) => assert_eq!(
                    offsets(&out),
                    (0..600).collect::<Vec<_>>(),
                    "{} byte {position}",
                    path.display()
                ),
                Err(LogError::Corrupt { file, position: at, len, .. }) => {
                    assert_eq!(file, path);
                    assert!(
                        at <= position && position < at + len.max(1),
                        "byte {position} is reported as {at}+{len}"
                    );
                    reported += 1;
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert!(reported > 20, "only padding was hit: {reported}");
}

#[test]
fn misdirected_block_is_rejected() {
    let entries = make_entries(0, 10, 50);
    let chunk = |position| {
        encode_chunk(
            &entries,
            Offset(10),
            ChunkOptions { group: GROUP, position, level: 1, block_bytes: 128 << 10 },
            &[],
        )
    };
    assert!(format::check_block(GROUP, 4096, &chunk(4096).bytes).is_ok());
    assert!(format::check_block(GROUP, 8192, &chunk(4096).bytes).is_err());
    assert!(format::check_block(GroupId(8), 4096, &chunk(4096).bytes).is_err());
}

#[test]
fn inspect_describes_a_segment() {
    on_sim(|rt| async move {
        let group = fresh(&rt);
        fill(&group, 8, 100, 200).await;
        let sealed = group.sealed()[0];
        let path = group.dir().join(sealed.name.to_string());
        let file = SegmentFile::open(&rt, path.clone(), Open::Read, GROUP).await.expect("open");
        let index = file.index(&rt, Bound::Sealed).await.expect("index");
        let bytes = {
            use millpond_runtime::File;
            rt.open(&path, Open::Read)
                .await
                .expect("open")
                .read_at(0, 1 << 20)
                .await
                .expect("read")
                .to_vec()
        };
        let text = inspect::describe(&bytes, true);
        assert!(
            text.starts_with("segment of group 7, generation 0, from offset 0 (entry 1)"),
            "{text}"
        );
        assert_eq!(text.lines().filter(|l| l.starts_with("block at byte")).count(), index.len());
        assert!(text.contains("list at byte"), "{text}");
        assert!(text.contains("sealed: footer at byte") && !text.contains("DAMAGED"), "{text}");
        let mut damaged = bytes.clone();
        damaged[5000] ^= 1;
        assert!(inspect::describe(&damaged, false).contains("DAMAGED at byte 4096"));
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn blocks_round_trip(
        sizes in proptest::collection::vec(0..20_000_usize, 1..60),
        level in 0..4,
        every in 1..40_usize,
    ) {
        let mut all = Vec::new();
        for (n, size) in sizes.iter().enumerate() {
            let mut one = make_entries(n as u64, 1, *size);
            // A term ends now and then, and with it a block.
            one[0].term = Term(1 + (n / every) as u64);
            all.append(&mut one);
        }
        let next = Offset(sizes.len() as u64);
        let options = ChunkOptions { group: GROUP, position: 4096, level, block_bytes: 128 << 10 };
        let chunk = encode_chunk(&all, next, options, &[]);
        prop_assert_eq!(chunk.bytes.len() % 4096, 0);
        prop_assert!(chunk.bytes.len() <= chunk::chunk_bytes_max(&all, options));
        let mut back = Vec::new();
        for block in &chunk.index {
            let at = (block.position - 4096) as usize;
            let (header, data) =
                format::check_block(GROUP, block.position, &chunk.bytes[at..]).expect("sound");
            prop_assert_eq!(BlockIndex::of(block.position, &header), *block);
            let raw = Bytes::from(format::unpack(&header, data).expect("unpacks"));
            for entry in entries(&raw) {
                back.push(entry.expect("an entry").1);
            }
        }
        prop_assert_eq!(back, all.iter().map(|e| e.payload.clone()).collect::<Vec<_>>());
        prop_assert_eq!(chunk.index.last().expect("a block").next_offset, next);
        prop_assert!(chunk.index.windows(2).all(|w| w[0].next_offset == w[1].first_offset));
        let footer = format::encode_footer(&chunk.index, 8192, next, Index(9));
        let tail = format::decode_tail(&footer[footer.len() - 4096..], 8192 + footer.len() as u64)
            .expect("a tail");
        prop_assert_eq!(
            format::decode_footer(&tail, &footer).expect("a footer"),
            chunk.index.clone()
        );
        let end = 4096 + chunk.bytes.len() as u64;
        let tail = list::decode_list_tail(GROUP, end, &chunk.bytes).expect("a tail");
        let list = &chunk.bytes[(tail.position - 4096) as usize..];
        prop_assert_eq!(list::decode_list(GROUP, end, &tail, list).expect("a list"), chunk.index);
    }

    #[test]
    fn junk_never_panics(
        junk in proptest::collection::vec(any::<u8>(), 0..9000),
        magic in any::<bool>(),
    ) {
        let mut junk = junk;
        if magic && junk.len() > 4200 {
            junk[..4].copy_from_slice(b"MPS1");
            junk[4096..4100].copy_from_slice(b"MPBK");
        }
        let _ = inspect::describe(&junk, true);
        let _ = format::BlockHeader::decode(&junk);
        let _ = format::decode_tail(&junk, junk.len() as u64);
        let _ = list::decode_list_tail(GROUP, junk.len() as u64, &junk);
        entries(&Bytes::from(junk.clone())).for_each(drop);
        let batch = Bytes::from(junk);
        let _ = check(&batch);
    }
}
