//! The checkpoint of many groups does not delay acknowledgements. `GROUP_COUNT` sets their number.

use millpond_batch::{Builder, Compression, Header};
use millpond_log::{Appended, GroupConfig, Log, LogConfig};
use millpond_runtime::{GroupId, NodeId, Rt, Runtime, sim::Sim};

const NODE: NodeId = NodeId(1);

/// Appends a batch and returns the journal bytes that its acknowledgement waited for.
async fn append(rt: &Runtime, log: &Log, group: GroupId) -> u64 {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(rt.wall_ms(), None, Some(&[7; 16 << 10]), &headers);
    let batch = builder.build(None).unwrap();
    let (header, before) = (Header::parse(&batch).unwrap(), log.stats().bytes_journaled);
    log.wait_for_capacity().await;
    let (Appended::New { lsn, .. } | Appended::Duplicate { lsn, .. }) =
        log.append(group, batch, &header, rt.wall_ms()).unwrap();
    log.synced(lsn).await.unwrap();
    log.stats().bytes_journaled - before
}

#[test]
fn acknowledgement_waits_only_for_a_step_of_the_checkpoint() {
    let groups: u64 = std::env::var("GROUP_COUNT").map_or(6000, |n| n.parse().unwrap());
    let config = LogConfig {
        journal_file_bytes: (groups * 400).next_multiple_of(4096),
        commit_bytes_max: 512 << 10,
        flush_threshold_bytes: 128 << 10,
        disk_reserve_bytes: 0,
        ..LogConfig::default()
    };
    let sim = Sim::new(1);
    let open = || {
        sim.block_on(NODE, |rt| Log::open(rt, "/data".into(), config.clone())).unwrap().unwrap().0
    };
    let log = open();
    let work = |rt| async move {
        let created =
            (0..groups).map(|id| log.create_group(GroupId(id), GroupConfig::default()).unwrap());
        log.synced(created.max().unwrap()).await.unwrap();
        let mut waits = Vec::new();
        while log.stats().checkpoints_in_steps < 2 || log.stats().files_recycled == 0 {
            waits.push(append(&rt, &log, GroupId(1)).await);
            assert!((waits.len() as u64) < groups, "no checkpoint completes");
        }
        waits
    };
    let waits = sim.block_on(NODE, work).unwrap();
    let longest = *waits.iter().max().unwrap();
    println!("{groups} groups: an acknowledgement waited for at most {longest} bytes");
    assert!(longest < 160 << 10, "{longest} bytes");

    sim.crash(NODE);
    sim.restart(NODE);
    let log = open();
    assert_eq!(log.stats().groups, groups);
    assert_eq!(log.state(GroupId(1)).unwrap().high_watermark.0, waits.len() as u64);
}
