//! Verifies and copies a repository, without its cluster. The cluster may write to it meanwhile.

use crate::{
    cipher::{DESCRIPTOR, take_frame},
    error::{Error, Result},
    format::{Block, CUTS, Cut, DATA, Extent, ObjectId, cut_name, cut_of},
    maintain::garbage,
    manifest::Manifest,
    objects::{Listed, Objects},
    repository::Repository,
};
use bytes::Bytes;
use std::{collections::BTreeMap, rc::Rc};

/// How far the work on objects has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The objects that are done.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The size of all.
    pub total_bytes: u64,
}

/// The extents in an object, each with its group and its generation.
type Expected = Vec<(u64, u64, Extent)>;

fn expected(manifest: &Manifest) -> BTreeMap<String, Expected> {
    let mut all = BTreeMap::<_, Expected>::new();
    for of in manifest.generations() {
        for extent in &of.extents {
            all.entry(extent.object.name()).or_default().push((of.group, of.number, *extent));
        }
    }
    all
}

/// Reads every object. Returns what can be restored, and each object that is damaged or missing.
pub async fn verify(
    repository: &Repository,
    report: &mut dyn FnMut(Progress),
) -> Result<(Manifest, Vec<Error>)> {
    let (manifest, damage) = repository.inspect().await?;
    let (mut needed, mut faults) = (expected(&manifest), Vec::from_iter(damage));
    let mut listed = repository.objects.list(CUTS).await?;
    listed.extend(repository.objects.list(DATA).await?);
    listed.sort();
    let total_bytes = listed.iter().map(|it| it.bytes).sum();
    let mut progress = Progress { total_bytes, ..Progress::default() };
    for Listed { name, bytes } in listed {
        let checked = match repository.objects.get(&name, None).await {
            Err(Error::Missing(_)) => continue,
            found => check(repository, &name, found?, &needed.remove(&name).unwrap_or_default()),
        };
        faults.extend(checked.err().filter(|fault| !faults.contains(fault)));
        (progress.objects, progress.bytes) = (progress.objects + 1, progress.bytes + bytes);
        report(progress);
    }
    if !needed.is_empty() {
        // The cluster may have merged or expired them since.
        let still = expected(&repository.load_readable().await?.0);
        faults.extend(needed.into_keys().filter(|it| still.contains_key(it)).map(Error::Missing));
    }
    Ok((manifest, faults))
}

/// Checks that each byte of an object is in an authentic frame, and each extent in its place.
fn check(repository: &Repository, name: &str, mut rest: Bytes, extents: &Expected) -> Result<()> {
    if name.starts_with(CUTS) {
        let number = cut_of(name).ok_or_else(|| Error::damaged(name, "no cut has such a name"))?;
        return repository.open_cut(number, rest).map(drop);
    }
    let (size, mut blocks) = (rest.len() as u64, BTreeMap::new());
    while !rest.is_empty() {
        let at = size - rest.len() as u64;
        let block: Block = repository.cipher.open(name, &take_frame(name, &mut rest)?)?;
        blocks.insert(at, [block.group, block.generation, block.sequence]);
    }
    let is_there = |&(group, generation, extent): &(u64, u64, Extent)| {
        let found = blocks.range(extent.at..extent.at.saturating_add(extent.bytes));
        let wanted = (extent.first_block..extent.end_block).map(|it| [group, generation, it]);
        extent.object.bytes == size && found.map(|(_, place)| *place).eq(wanted)
    };
    if extents.iter().all(is_there) {
        return Ok(());
    }
    Err(Error::damaged(name, "it lacks blocks"))
}

/// Brings a copy of a repository up to date, and returns what the copy can restore.
///
/// Each object is verified on its way. One checkpoint comes last, so the copy is usable at any time.
/// It loses only the objects that its own last cut does not need. Those that it has already are
/// replaced if their size is wrong; with `repairs`, they are read, and replaced if a byte is.
pub async fn copy(
    from: &Repository,
    to: Rc<dyn Objects>,
    repairs: bool,
    report: &mut dyn FnMut(Progress),
) -> Result<Manifest> {
    let to = Repository { objects: to, cipher: from.cipher.clone() };
    to.write_object(DESCRIPTOR, from.cipher.descriptor()).await?;
    if to.objects.get(DESCRIPTOR, None).await? != from.cipher.descriptor() {
        return Err(Error::Refused("the destination holds another repository".into()));
    }
    let mut missing = None;
    loop {
        match copy_once(from, &to, repairs, report).await {
            // The cluster may have merged or expired it during a long pass.
            Err(Error::Missing(name)) if missing.replace(name.clone()).as_ref() != Some(&name) => {}
            done => return done,
        }
    }
}

async fn copy_once(
    from: &Repository,
    to: &Repository,
    repairs: bool,
    report: &mut dyn FnMut(Progress),
) -> Result<Manifest> {
    let (manifest, (own, damage)) = (from.load().await?, to.load_readable().await?);
    if own.cut > manifest.cut {
        return Err(Error::Refused("the destination has later cuts than the source".into()));
    }
    let needed = expected(&manifest);
    if damage.is_none() {
        // Readers of the copy have had the time since the last pass to finish with these.
        for name in garbage(to, &own).await?.iter().filter(|it| !needed.contains_key(*it)) {
            to.objects.delete(name).await?;
        }
    }
    let sizes = to.objects.list(DATA).await?.into_iter().map(|it| (it.name, it.bytes));
    let sizes = BTreeMap::from_iter(sizes);
    let has = |object: &ObjectId| sizes.get(&object.name()) == Some(&object.bytes);
    let data = Vec::from_iter(manifest.objects().into_keys().filter(|it| repairs || !has(it)));
    let total_bytes = data.iter().map(|it| it.bytes).sum();
    let mut progress = Progress { total_bytes, ..Progress::default() };
    for object in data {
        let name = object.name();
        let read = async |of: &Repository| {
            let contents = of.objects.get(&name, Some(0..object.bytes + 1)).await?;
            check(of, &name, contents.clone(), &needed[&name]).map(|()| contents)
        };
        if !has(&object) || read(to).await.is_err() {
            let contents = read(from).await?;
            if sizes.contains_key(&name) {
                to.objects.delete(&name).await?;
            }
            to.write_object(&name, contents).await?;
            progress.objects += 1;
        }
        progress.bytes += object.bytes;
        report(progress);
    }
    if own.cut < manifest.cut {
        let (name, cut) =
            (cut_name(manifest.cut), Cut { is_copy: true, ..manifest.to_checkpoint() });
        if damage.is_some() {
            to.objects.delete(&name).await?;
        }
        to.write_object(&name, to.cipher.seal(&cut).into()).await?;
        report(Progress { objects: progress.objects + 1, ..progress });
    }
    Ok(manifest)
}
