//! The `age` file of the data directory: the disk generation, whether the journals have been
//! initialized, and the last time that the node has trusted.
//!
//! ```text
//!   0  8  magic "MPAGE\0\0\0"    8  8  count    16  4  begun 0 or 1
//!  20  4  CRC-32C of bytes 0 to 20
//!  24  8  time, Unix ms          32  4  CRC-32C of bytes 24 to 32, then zeros to 4096
//! ```
//!
//! All fields are little-endian. The file is replaced atomically ([`super::atomic_file`]). A
//! missing file means generation 0; the cluster rejects the node if it has recorded a higher one.
//! Earlier releases wrote zeros in place of the time.

use super::atomic_file;
use crate::shared::StartFailed;
use bytes::BufMut;
use millpond_runtime::{Runtime, codec::Reader};
use std::path::Path;

const NAME: &str = "age";
const MAGIC: &[u8; 8] = b"MPAGE\0\0\0";
const HEAD_BYTES: usize = 20;

/// Contents of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GenerationFile {
    /// The disk generation.
    pub count: u64,
    /// Whether the metadata log has existed on this disk, so that its absence means data loss.
    pub initialized: bool,
    /// The last time that the node has trusted, in milliseconds since 1970.
    pub time_ms: Option<i64>,
}

/// Whether `bytes` start with this file's magic number.
#[must_use]
pub fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

fn encode(GenerationFile { count, initialized, time_ms }: GenerationFile) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEAD_BYTES + 4);
    out.put_slice(MAGIC);
    out.put_u64_le(count);
    out.put_u32_le(u32::from(initialized));
    out.put_u32_le(crc32c::crc32c(&out));
    if let Some(time) = time_ms.map(i64::to_le_bytes) {
        out.put_slice(&time);
        out.put_u32_le(crc32c::crc32c(&time));
    }
    out
}

fn decode(bytes: &[u8]) -> Result<GenerationFile, String> {
    let read = || {
        let mut reader = Reader::new(bytes);
        Ok::<_, millpond_runtime::codec::UnexpectedEof>((
            reader.take(8)?,
            reader.u64()?,
            reader.u32()?,
            reader.u32()?,
            (reader.i64()?, reader.u32()?),
        ))
    };
    let (magic, count, initialized, crc, time) = read().map_err(|short| short.to_string())?;
    if magic != MAGIC {
        return Err("bad magic number: not a disk generation file".into());
    }
    let time_ms = (time != (0, 0)).then_some(time.0);
    if crc32c::crc32c(&bytes[..HEAD_BYTES]) != crc
        || time_ms.is_some_and(|ms| crc32c::crc32c(&ms.to_le_bytes()) != time.1)
    {
        return Err("its checksum is wrong".into());
    }
    Ok(GenerationFile { count, initialized: initialized != 0, time_ms })
}

/// Increments the disk generation and returns the new contents once they are durable. `time_ms`
/// returns the time to save in place of the given one.
pub async fn increment(
    rt: &Runtime,
    data: &Path,
    time_ms: impl Fn(Option<i64>) -> Option<i64>,
) -> Result<GenerationFile, StartFailed> {
    change(rt, data, |before| {
        let time_ms = time_ms(before.time_ms);
        Some(GenerationFile { count: before.count.checked_add(1)?, time_ms, ..before })
    })
    .await
}

/// Records that the journals have been initialized.
pub async fn mark_initialized(rt: &Runtime, data: &Path) -> Result<GenerationFile, StartFailed> {
    change(rt, data, |before| Some(GenerationFile { initialized: true, ..before })).await
}

async fn change(
    rt: &Runtime,
    data: &Path,
    to: impl Fn(GenerationFile) -> Option<GenerationFile>,
) -> Result<GenerationFile, StartFailed> {
    let path = data.join(NAME);
    let failed = |why: String| {
        let advice = "run the server as the owner of the data directory, and check the disk; \
                 if the file is damaged restore it from a copy";
        StartFailed::new(format!("cannot change {}", path.display()), why, advice)
    };
    let before = read(rt, &path).await.map_err(failed)?;
    let now = to(before).ok_or_else(|| failed("the disk generation counter overflowed".into()))?;
    atomic_file::replace(rt, data, NAME, encode(now)).await.map_err(|e| failed(e.to_string()))?;
    Ok(now)
}

async fn read(rt: &Runtime, path: &Path) -> Result<GenerationFile, String> {
    let bytes = atomic_file::read(rt, path).await.map_err(|e| e.to_string())?;
    bytes.map_or_else(|| Ok(GenerationFile::default()), |bytes| decode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::tests::{NODE, config};
    use millpond_runtime::{
        Rt,
        sim::{Sim, for_seeds},
    };

    fn counted(sim: &Sim) -> u64 {
        let count = |rt: millpond_runtime::Runtime| async move {
            rt.create_dir_all(&config().data).await.expect("made");
            increment(&rt, &config().data, |_| None).await.expect("counted").count
        };
        sim.block_on(NODE, count).expect("the simulation completes")
    }

    #[test]
    fn returned_generation_is_never_reused() {
        for_seeds(100, |seed| {
            let sim = Sim::new(seed);
            // Syncing the data directory's own entry is the caller's job.
            assert_eq!(counted(&sim), 1);
            let synced = sim.block_on(NODE, |rt| async move { rt.sync_dir(Path::new("/")).await });
            synced.expect("the simulation completes").expect("synced");
            let returned = std::rc::Rc::new(std::cell::Cell::new(1));
            let slot = std::rc::Rc::clone(&returned);
            sim.node(NODE).start(millpond_runtime::CoreId(0), |rt| async move {
                for _ in 0..20 {
                    slot.set(
                        increment(&rt, &config().data, |_| None).await.expect("counted").count,
                    );
                }
            });
            let _ = sim.run_for(std::time::Duration::from_micros(seed * 100));
            sim.crash(NODE);
            sim.restart(NODE);
            assert!(counted(&sim) > returned.get());
        });
    }

    #[test]
    fn corruption_is_detected() {
        let counted = GenerationFile { count: 7, initialized: true, time_ms: Some(9) };
        let good = encode(counted);
        assert_eq!(decode(&good), Ok(counted));
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(decode(&bad).is_err(), "byte {at}");
        }
        assert!(decode(&good[..10]).is_err());
        let of_earlier_release = [&good[..HEAD_BYTES + 4], &[0; 12]].concat();
        assert_eq!(decode(&of_earlier_release), Ok(GenerationFile { time_ms: None, ..counted }));
    }
}
