//! Fuzzes the tables and the manifest of a store: inspection, recovery, reads and compaction.
//!
//! The input changes the frames of a small valid store. Each change is `frame u8 | offset u16 |
//! length u8 | bytes`. Checksums are recomputed afterwards, to reach the code behind them.
#![no_main]

use libfuzzer_sys::fuzz_target;
use millpond_runtime::{File, IoBuf, NodeId, Open, Rt, Runtime, rt::timeout, sim::Sim};
use millpond_store::{
    Batch, Direction, Incarnation, Progress, Result, Scan, Store, StoreConfig, Time, Tree, inspect,
};
use std::{path::PathBuf, sync::LazyLock, time::Duration};

const NODE: NodeId = NodeId(1);
const DIR: &str = "/store";
const TREE: Tree = Tree(0);
const FILE_HEADER_BYTES: usize = 20;
const FRAME_HEADER_BYTES: usize = 13;

type Files = Vec<(PathBuf, Vec<u8>)>;

/// A store of four tables in several runs.
static VALID: LazyLock<Files> = LazyLock::new(|| {
    let sim = Sim::new(1);
    let written = sim.block_on(NODE, |rt| async move {
        let store = Store::open(&rt, DIR.as_ref(), StoreConfig::tiny()).await?;
        let incarnation = store.create(b"owner")?;
        for round in 1..=7 {
            write_and_compact(&rt, &store, incarnation, round).await?;
        }
        store.flush().await
    });
    written.expect("the simulation ends").expect("the store is written");
    let disk = sim.node(NODE).disk();
    let read = |(path, len): (PathBuf, u64)| {
        let bytes = disk.read(&path, 0, len as usize).expect("the file exists");
        (path, bytes)
    };
    disk.files().into_iter().map(read).collect()
});

async fn write_and_compact(rt: &Runtime, store: &Store, to: Incarnation, round: u8) -> Result<()> {
    let (mut batch, time) = (Batch::new(to), Time(round.into()));
    (0..10).try_for_each(|key| batch.put(TREE, &[key], time, &[key, round]))?;
    batch.delete(TREE, &[round], time)?;
    store.write(&batch, Progress::default())?;
    store.flush().await?;
    rt.sleep(Duration::from_secs(1)).await;
    Ok(())
}

fn frame_len(bytes: &[u8], position: usize) -> Option<usize> {
    let stored = u32::from_le_bytes(*bytes.get(position + 4..)?.first_chunk()?);
    (stored > 0).then_some(FRAME_HEADER_BYTES + stored as usize)
}

/// Returns the file, position and length of every frame.
fn frames(files: &Files) -> Vec<(usize, usize, usize)> {
    let mut frames = Vec::new();
    for (file, (path, bytes)) in files.iter().enumerate() {
        let alignment = if path.ends_with(inspect::MANIFEST_NAME) { 4096 } else { 1 };
        let mut position = FILE_HEADER_BYTES.next_multiple_of(alignment);
        while let Some(len) = frame_len(bytes, position) {
            frames.push((file, position, len));
            position = (position + len).next_multiple_of(alignment);
        }
    }
    frames
}

fn fix_checksum(bytes: &mut [u8], position: usize) -> Option<()> {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[8..16]);
    hasher.update(&(position as u64).to_le_bytes());
    hasher.update(bytes.get(position + 4..position + frame_len(bytes, position)?)?);
    bytes[position..position + 4].copy_from_slice(&hasher.finalize().to_le_bytes());
    Some(())
}

fn changed_files(mut input: &[u8]) -> Files {
    let (mut files, frames) = (VALID.clone(), frames(&VALID));
    while let Some((&[frame, low, high, len], rest)) = input.split_first_chunk() {
        let (change, rest) = rest.split_at(rest.len().min(len.into()));
        let (file, position, len) = frames[usize::from(frame) % frames.len()];
        let start = position + usize::from(u16::from_le_bytes([low, high])) % len;
        let bytes = &mut files[file].1;
        bytes[start..].iter_mut().zip(change).for_each(|(byte, new)| *byte = *new);
        fix_checksum(bytes, position);
        input = rest;
    }
    files
}

async fn install(rt: &Runtime, files: Files) -> Result<()> {
    rt.create_dir_all(DIR.as_ref()).await?;
    for (path, bytes) in files {
        let file = rt.open(&path, Open::Create).await?;
        let mut buf = file.buf(bytes.len());
        buf.put(&bytes);
        file.write_at(0, buf).await?;
    }
    Ok(())
}

async fn read_and_compact(rt: &Runtime) -> Result<()> {
    let store = Store::open(rt, DIR.as_ref(), StoreConfig::tiny()).await?;
    for incarnation in store.incarnations().iter().map(|info| info.incarnation) {
        for (key, at) in (0..11).zip([Time::LATEST, Time(2)].into_iter().cycle()) {
            store.get(incarnation, TREE, &[key], at).await?;
        }
        for direction in [Direction::Forward, Direction::Reverse] {
            store.scan(&Scan { direction, ..Scan::all(incarnation, TREE) }).await?;
        }
        write_and_compact(rt, &store, incarnation, 8).await?;
    }
    Ok(())
}

fuzz_target!(|data: &[u8]| {
    let _ = inspect::describe("", data, true);
    let files = changed_files(data);
    for (_, bytes) in &files {
        assert!(inspect::describe("", bytes, true).is_some_and(|text| !text.is_empty()));
    }
    let is_valid = files == *VALID;
    let result = Sim::new(1).block_on(NODE, |rt| async move {
        install(&rt, files).await.expect("the disk has no faults");
        // A manifest can claim tables so large that compaction waits for disk space.
        timeout(&rt, Duration::from_secs(10), read_and_compact(&rt)).await
    });
    let result = result.expect("no task panics or spins");
    assert!(!is_valid || matches!(result, Ok(Ok(()))), "{result:?}");
});
