use super::*;
use crate::startup::tests::{NODE, config, core};
use millpond_runtime::{
    File as _, IoBuf, Open,
    sim::{Sim, for_seeds},
};
use proptest::prelude::*;

const IDENTITY: Identity = Identity { cluster_id: 0x0123_4567_89ab_cdef, node_id: 1, log_dirs: 3 };

fn file() -> PathBuf {
    config().data.join(NAME)
}

fn established(sim: &Sim, cores: usize) -> Result<Identity, StartFailed> {
    sim.block_on(NODE, move |rt| async move { establish(&rt, &config(), cores, &mut None).await })
        .expect("the simulation completes")
}

fn power_cut(sim: &Sim) {
    sim.crash(NODE);
    sim.restart(NODE);
}

/// Overwrites the identity file with `bytes`.
fn put(sim: &Sim, bytes: Vec<u8>) {
    let done = sim.block_on(NODE, |rt| async move {
        let file = rt.open(&file(), Open::Create).await?;
        let mut buf = file.buf(BLOCK_BYTES);
        buf.put(&bytes);
        buf.pad_to_block();
        file.write_at(0, buf).await?;
        file.sync().await
    });
    done.expect("the simulation completes").expect("written");
}

/// Recomputes the checksum.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c(&bytes[..HEAD_BYTES]);
    bytes[HEAD_BYTES..HEAD_BYTES + 4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Starts with `bytes` as the identity file and returns the failed operation and its cause.
fn refusal(bytes: Vec<u8>) -> (String, String) {
    let sim = Sim::new(1);
    established(&sim, 2).expect("a first start");
    put(&sim, bytes);
    let before = sim.node(NODE).disk().read(&file(), 0, BLOCK_BYTES).expect("there");
    let failed = established(&sim, 2).expect_err("refused");
    assert!(failed.advice.contains("restore the file from a copy"), "{failed:?}");
    let after = sim.node(NODE).disk().read(&file(), 0, BLOCK_BYTES).expect("there");
    assert!(before == after, "a file that is refused is left as it is");
    (failed.doing, failed.why)
}

#[test]
fn an_identity_is_decided_once() {
    for_seeds(20, |seed| {
        let sim = Sim::new(seed);
        let first = established(&sim, 2).expect("a first start");
        assert_eq!((first.node_id, first.log_dirs), (1, 2));
        assert_ne!(first.cluster_id, 0);
        assert_eq!(established(&sim, 2).expect("a second start"), first);
        assert_ne!(established(&Sim::new(seed + 1_000), 2).expect("another node"), first);
    });
}

/// After a power cut at any point of the first start, the next start finds or creates an identity,
/// which then stays.
#[test]
fn first_start_survives_a_power_cut() {
    for_seeds(200, |seed| {
        let sim = Sim::new(seed);
        let reported = std::rc::Rc::new(std::cell::Cell::new(None));
        let slot = std::rc::Rc::clone(&reported);
        sim.node(NODE).start(millpond_runtime::CoreId(0), |rt| async move {
            let core = core(rt).await.expect("a first start");
            slot.set(Some(core.identity));
        });
        // Some seeds run to completion, so that the reported identity is compared with the
        // recovered one.
        let within = std::time::Duration::from_micros(seed * seed * 2);
        let _ = sim.run_for(within);
        power_cut(&sim);
        let found = established(&sim, 1).expect("a second start");
        assert!(
            reported.get().is_none_or(|reported| reported == found),
            "the node serves under an identity that is lost"
        );
        power_cut(&sim);
    });
}

#[test]
fn log_dirs_are_added_but_never_removed() {
    let sim = Sim::new(1);
    let first = established(&sim, 2).expect("a first start");
    let grown = established(&sim, 5).expect("on more cores");
    // The data directory's own entry is normally synced with the first log directory.
    let synced = sim.block_on(NODE, |rt| async move { rt.sync_dir(Path::new("/")).await });
    synced.expect("the simulation completes").expect("synced");
    assert_eq!(grown, Identity { log_dirs: 5, ..first });
    power_cut(&sim);
    assert_eq!(established(&sim, 1).expect("on fewer cores"), grown);
}

#[test]
fn records_without_an_identity_are_refused() {
    let sim = Sim::new(1);
    sim.block_on(NODE, |rt| async move { core(rt).await.map(drop) })
        .expect("the simulation completes")
        .expect("a first start");
    sim.node(NODE).disk().lose_name(&file()).expect("there");
    let failed = established(&sim, 1).expect_err("the identity file is missing");
    assert_eq!(
        failed.to_string(),
        "cannot use /data: it holds records, but the identity file node is missing"
    );
    assert_eq!(failed.advice, "restore the file, or choose another directory with --data");
    assert!(sim.node(NODE).disk().read(&file(), 0, 1).is_err(), "no identity is created");
}

#[test]
fn the_records_of_another_node_are_refused() {
    for (what, foreign) in [
        ("cluster", Identity { cluster_id: 77, node_id: 1, log_dirs: 1 }),
        ("node", Identity { cluster_id: 0, node_id: 2, log_dirs: 1 }),
    ] {
        let sim = Sim::new(1);
        let start = || {
            sim.block_on(NODE, |rt| async move { core(rt).await.map(|core| core.identity) })
                .expect("the simulation completes")
        };
        let ours = start().expect("a first start");
        power_cut(&sim);
        let cluster_id = if foreign.cluster_id == 0 { ours.cluster_id } else { foreign.cluster_id };
        let (was, is) = match what {
            "cluster" => (ours.cluster_id, cluster_id),
            _ => (ours.node_id, foreign.node_id),
        };
        put(&sim, encode(Identity { cluster_id, ..foreign }));
        let failed = start().expect_err("the records are of another one");
        assert_eq!(failed.doing, "cannot open /data/core-00");
        assert!(
            failed.why.ends_with(&format!(
                "has an unexpected owner or format: header has {what} {was}, expected {is}"
            )),
            "{}",
            failed.why
        );
        assert_eq!(
            failed.advice,
            "check that the data directory belongs to this node and this version of millpond"
        );
        // The node starts again once its own file is restored.
        put(&sim, encode(ours));
        assert_eq!(start().expect("its own"), ours);
    }
}

#[test]
fn corrupt_identity_is_reported_and_not_modified() {
    let good = encode(IDENTITY);
    let why = |bytes| {
        let (doing, why) = refusal(bytes);
        assert_eq!(doing, "cannot read /data/node");
        why
    };
    assert_eq!(why(vec![0; BLOCK_BYTES]), "bad magic number: not a node identity file");
    assert_eq!(why(b"{}".to_vec()), "bad magic number: not a node identity file");
    let mut flipped = good.clone();
    flipped[20] ^= 1;
    assert_eq!(why(flipped), "its checksum is wrong");
    let log_dirs = |log_dirs: u16| encode(Identity { log_dirs, ..IDENTITY });
    assert_eq!(why(log_dirs(0)), "invalid number of log directories: 0");
    assert_eq!(why(log_dirs(LOG_DIRS_MAX + 1)), "invalid number of log directories: 1025");
    assert_ne!(why(Vec::new()), "", "an empty file");
}

#[test]
fn unknown_cluster_version_is_refused() {
    let sim = Sim::new(1);
    let mut later = encode(established(&sim, 1).expect("a first start"));
    later[8] = 99;
    put(&sim, sealed(later));
    let failed = established(&sim, 1).expect_err("refused");
    assert!(failed.why.starts_with("the cluster version is 99, but the release"), "{failed:?}");
    assert!(failed.advice.starts_with("start a newer release"), "{failed:?}");
}

#[test]
fn cluster_version_only_rises_and_outlasts_new_log_directories() {
    let sim = Sim::new(1);
    established(&sim, 1).expect("a first start");
    let save = |version| {
        let saved = sim.block_on(NODE, move |rt| async move {
            save_version(&rt, &config(), version).await;
            read(&rt, &config()).await
        });
        saved.expect("the simulation completes").expect("readable").map(|(_, version)| version)
    };
    let newest = config().release.newest;
    assert_eq!(save(newest), Some(newest));
    established(&sim, 2).expect("the file is rewritten");
    assert_eq!(save(ClusterVersion::FIRST), Some(newest));
}

#[test]
fn leftover_temp_file_is_ignored() {
    let sim = Sim::new(1);
    let ours = established(&sim, 1).expect("a first start");
    let half = sim.block_on(NODE, |rt| async move {
        rt.open(&config().data.join(atomic_file::temp_name(NAME)), Open::Create).await.map(drop)
    });
    half.expect("the simulation completes").expect("made");
    assert_eq!(established(&sim, 1).expect("a second start"), ours);
    assert_eq!(established(&sim, 2).expect("the file is rewritten").cluster_id, ours.cluster_id);
}

proptest! {
    #[test]
    fn identity_round_trips(cluster_id: u64, node_id: u64, log_dirs in 1..=LOG_DIRS_MAX) {
        let identity = Identity { cluster_id, node_id, log_dirs };
        let bytes = encode(identity);
        prop_assert!(bytes.len() == BLOCK_BYTES && has_magic(&bytes));
        prop_assert_eq!(decode(&bytes), Ok((identity, ClusterVersion::FIRST)));
    }

    #[test]
    fn any_header_bit_flip_is_detected(bit in 0..(HEAD_BYTES + 4) * 8) {
        let mut bytes = encode(IDENTITY);
        bytes[bit / 8] ^= 1 << (bit % 8);
        decode(&bytes).expect_err("damaged");
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        prop_assert!(decode(&bytes).is_err());
    }
}
