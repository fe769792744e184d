//! Keeps a repository small: merges the extents of each log, and finds what nothing needs.
//!
//! A cut adds an extent to each log that has grown. [`FAN_IN`] small extents of one level become one
//! of the next, so each byte is copied a few times at most. An object that has mostly expired gives
//! up its remaining extents in the same way.

use crate::{
    cipher::{Cipher, take_frame},
    error::{Error, Result},
    format::{Block, CUTS, DATA, Extent, Generation, ObjectId, cut_of},
    manifest::Manifest,
    repository::Repository,
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The extents that are merged at once.
const FAN_IN: usize = 32;
/// The size from which an extent stays as it is.
const LARGE_BYTES: u64 = 1 << 20;
/// The size at which a merged object ends.
const OBJECT_BYTES: u64 = 8 << 20;
/// One request reads extents that are at most this far apart.
const SKIPPED_BYTES_MAX: u64 = 64 << 10;

/// Consecutive extents of a generation that become one.
#[derive(Clone, Debug)]
pub struct Merged {
    /// The log.
    pub group: u64,
    /// The number of the generation.
    pub generation: u64,
    /// Before [`merge`], the parts; afterwards, the one extent.
    pub extents: Vec<Extent>,
}

/// Returns the merges for one object. They leave the objects with the names in `avoided` as they are.
#[must_use]
pub fn plan_merge(manifest: &Manifest, avoided: &BTreeSet<String>) -> Vec<Merged> {
    let is_usable = |it: &Extent| avoided.is_empty() || !avoided.contains(&it.object.name());
    let used = manifest.objects();
    let is_sparse = |it: &Extent| used[&it.object] * 2 < it.object.bytes;
    let (mut merges, mut bytes) = (Vec::new(), 0);
    for Generation { group, number, extents, .. } in manifest.generations() {
        let belong = |a: &Extent, b: &Extent| {
            a.level == b.level && a.bytes.max(b.bytes) < LARGE_BYTES && is_usable(a) && is_usable(b)
        };
        for run in extents.chunk_by(belong).flat_map(|run| run.chunks(FAN_IN)) {
            let parts = match run.len() {
                FAN_IN => Vec::from_iter(run.chunks(within_object(run))),
                _ => run.chunks(1).filter(|one| is_sparse(&one[0]) && is_usable(&one[0])).collect(),
            };
            for part in parts {
                if bytes >= OBJECT_BYTES {
                    return merges;
                }
                bytes += part.iter().map(|extent| extent.bytes).sum::<u64>();
                merges.push(Merged { group: *group, generation: *number, extents: part.to_vec() });
            }
        }
    }
    merges
}

/// Returns how many of these extents certainly fit into an object.
fn within_object(run: &[Extent]) -> usize {
    let largest = run.iter().map(|extent| extent.bytes).max().unwrap_or(0);
    (OBJECT_BYTES / largest.max(1)).max(1) as usize
}

/// Frames that were read for a merge.
pub struct Unchecked {
    cipher: Arc<Cipher>,
    object: ObjectId,
    frames: Bytes,
}

impl Unchecked {
    /// Their size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.frames.len()
    }

    /// Fails if one is damaged. Takes about a millisecond per megabyte.
    pub fn check(mut self) -> Result<()> {
        let name = self.object.name();
        while !self.frames.is_empty() {
            self.cipher.open::<Block>(&name, &take_frame(&name, &mut self.frames)?)?;
        }
        Ok(())
    }
}

/// Copies the frames of the merges into a new object, and returns their new extents.
///
/// `check` runs [`Unchecked::check`], so that damage stays in an object that a copy can replace.
pub async fn merge(
    repository: &Repository,
    mut object: ObjectId,
    merges: Vec<Merged>,
    check: impl AsyncFn(Unchecked) -> Result<()>,
) -> Result<Vec<Merged>> {
    let mut places = BTreeMap::new();
    object.bytes = 0;
    for part in merges.iter().flat_map(|it| &it.extents) {
        places.insert((part.object, part.at), (*part, object.bytes as usize));
        object.bytes += part.bytes;
    }
    let (places, mut contents) = (Vec::from_iter(places.values()), vec![0; object.bytes as usize]);
    let is_near =
        |a: &Extent, b: &Extent| a.object == b.object && b.at <= a.at + a.bytes + SKIPPED_BYTES_MAX;
    for near in places.chunk_by(|(a, _), (b, _)| is_near(a, b)) {
        let (first, last) = (near[0].0, near[near.len() - 1].0);
        let span = Extent { bytes: last.at + last.bytes - first.at, ..first };
        let read = repository.read_extent(&span).await?;
        for (part, to) in near {
            let frames = read
                .get((part.at - first.at) as usize..)
                .and_then(|it| it.get(..part.bytes as usize));
            let frames =
                frames.ok_or_else(|| Error::damaged(&part.object.name(), "extents overlap"))?;
            contents[*to..][..frames.len()].copy_from_slice(frames);
            let (cipher, frames) = (Arc::clone(&repository.cipher), read.slice_ref(frames));
            check(Unchecked { cipher, object: part.object, frames }).await?;
        }
    }
    repository.write_object(&object.name(), contents.into()).await?;
    let joined = |merged: Merged| {
        let (first, last) = (merged.extents[0], merged.extents[merged.extents.len() - 1]);
        let bytes = merged.extents.iter().map(|extent| extent.bytes).sum();
        let level = last.level + u32::from(merged.extents.len() > 1);
        let extent = Extent { object, at: 0, bytes, first_block: first.first_block, level, ..last };
        Merged { extents: vec![extent], ..merged }
    };
    let (mut merges, mut at) = (Vec::from_iter(merges.into_iter().map(joined)), 0);
    for extent in merges.iter_mut().flat_map(|it| &mut it.extents) {
        extent.at = at;
        at += extent.bytes;
    }
    Ok(merges)
}

/// Returns the objects that a manifest does not need, and that were not written for a later cut.
///
/// A reader of an earlier manifest may still need them, so the caller deletes them only later.
pub async fn garbage(repository: &Repository, manifest: &Manifest) -> Result<BTreeSet<String>> {
    let needed = BTreeSet::from_iter(manifest.objects().keys().map(ObjectId::name));
    let is_before = |name: &str, end| cut_of(name).is_some_and(|cut| cut < end);
    let cuts = repository.objects.list(CUTS).await?.into_iter().map(|it| it.name);
    let data = repository.objects.list(DATA).await?.into_iter().map(|it| it.name);
    let cuts = cuts.filter(|name| is_before(name, manifest.checkpoint));
    let data = data.filter(|name| is_before(name, manifest.cut) && !needed.contains(name));
    Ok(cuts.chain(data).collect())
}
