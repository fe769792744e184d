//! Opens a repository, and reads and writes its cuts.

use crate::{
    cipher::{Cipher, DESCRIPTOR, Key, take_frame},
    error::{Error, Result},
    format::{CUTS, Cut, DATA, Extent, cut_name, cut_of},
    manifest::Manifest,
    objects::Objects,
};
use bytes::Bytes;
use std::{rc::Rc, sync::Arc};

/// The largest cut, which lists some two million extents. No more is read of a damaged one.
const CUT_BYTES_MAX: u64 = 64 << 20;
const DESCRIPTOR_BYTES_MAX: u64 = 4 << 10;

/// An open repository. Clones share it.
#[derive(Clone)]
pub struct Repository {
    /// Its storage.
    pub objects: Rc<dyn Objects>,
    /// Seals and opens its frames, on any thread.
    pub cipher: Arc<Cipher>,
}

impl Repository {
    /// Opens an existing repository.
    pub async fn open(objects: Rc<dyn Objects>, key: &Key) -> Result<Self> {
        let descriptor = match objects.get(DESCRIPTOR, Some(0..DESCRIPTOR_BYTES_MAX)).await {
            Err(Error::Missing(_)) if objects.list(CUTS).await?.is_empty() => {
                return Err(Error::Refused("there is no repository at this place".into()));
            }
            found => found?,
        };
        Ok(Self { objects, cipher: Arc::new(Cipher::of(key, &descriptor)?) })
    }

    /// Opens the repository of a cluster, and creates it if there is none.
    ///
    /// # Errors
    /// [`Error::Refused`] if another cluster has written to it, or the storage would let two writers
    /// create one object.
    pub async fn create(objects: Rc<dyn Objects>, key: &Key, cluster: u64) -> Result<Self> {
        if objects.list(CUTS).await?.is_empty() {
            create_once(&*objects, DESCRIPTOR, Cipher::create(key, cluster).descriptor()).await?;
        }
        let repository = Self::open(objects, key).await?;
        if repository.cipher.cluster() != cluster {
            let why = "the repository holds the backup of another cluster: choose an empty place";
            return Err(Error::Refused(why.into()));
        }
        match repository.objects.create(DESCRIPTOR, repository.cipher.descriptor()).await {
            Err(Error::Exists(_)) => Ok(repository),
            Ok(()) => Err(Error::Refused("the storage ignores `If-None-Match: *`".into())),
            Err(error) => Err(error),
        }
    }

    /// Reads the latest checkpoint and the cuts after it.
    pub async fn load(&self) -> Result<Manifest> {
        let (manifest, damage) = self.inspect().await?;
        damage.map_or(Ok(manifest), Err)
    }

    /// As [`Repository::load`], but stops at a cut that is missing or damaged, and returns that too.
    /// The last cuts are missing if there are objects that were written after them.
    pub async fn inspect(&self) -> Result<(Manifest, Option<Error>)> {
        let data = self.objects.list(DATA).await?;
        let newest = data.iter().filter_map(|it| cut_of(&it.name)).max();
        let (manifest, damage) = self.load_readable().await?;
        let next = manifest.cut + 1;
        let is_lost = !manifest.is_copy && newest > Some(next);
        Ok((manifest, damage.or_else(|| is_lost.then(|| Error::Missing(cut_name(next))))))
    }

    /// As [`Repository::inspect`], but lists no data, so it does not notice the loss of the last cuts.
    pub async fn load_readable(&self) -> Result<(Manifest, Option<Error>)> {
        let listed = self.objects.list(CUTS).await?;
        let mut numbers = Vec::from_iter(listed.iter().filter_map(|it| cut_of(&it.name)));
        numbers.sort_unstable();
        let (mut manifest, mut damage, mut last) = (Manifest::default(), None, None);
        while last.is_none()
            && let Some(number) = numbers.pop()
        {
            match self.read_cut(number).await {
                Ok(cut) => last = Some((cut.checkpoint, cut.number)),
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Err(error) => damage = Some(error),
            }
        }
        let Some((checkpoint, last)) = last else { return Ok((manifest, damage)) };
        for number in checkpoint..=last {
            match self.read_cut(number).await {
                Ok(cut) => manifest.apply(cut),
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Err(error) => return Ok((manifest, Some(error))),
            }
        }
        Ok((manifest, damage))
    }

    /// Reads one cut.
    pub async fn read_cut(&self, number: u64) -> Result<Cut> {
        let name = cut_name(number);
        self.open_cut(number, self.objects.get(&name, Some(0..CUT_BYTES_MAX + 1)).await?)
    }

    pub(crate) fn open_cut(&self, number: u64, mut contents: Bytes) -> Result<Cut> {
        let name = cut_name(number);
        let cut: Cut = self.cipher.open(&name, &take_frame(&name, &mut contents)?)?;
        if cut.number == number && contents.is_empty() {
            return Ok(cut);
        }
        Err(Error::damaged(&name, "it has other contents than its name says"))
    }

    /// Stores the frame of a cut. Fails with [`Error::Exists`] if another writer was first.
    pub async fn write_cut(&self, number: u64, frame: Bytes) -> Result<()> {
        if frame.len() as u64 > CUT_BYTES_MAX {
            let why = "the repository has too many objects: keep backups for a shorter time";
            return Err(Error::Refused(why.into()));
        }
        self.objects.create(&cut_name(number), frame).await
    }

    /// Stores an object whose name no other writer uses.
    pub async fn write_object(&self, name: &str, contents: Bytes) -> Result<()> {
        create_once(&*self.objects, name, contents).await
    }

    /// Reads the frames of an extent.
    pub(crate) async fn read_extent(&self, extent: &Extent) -> Result<Bytes> {
        let (name, range) =
            (extent.object.name(), extent.at..extent.at.saturating_add(extent.bytes));
        let frames = self.objects.get(&name, Some(range)).await?;
        if frames.len() as u64 == extent.bytes {
            return Ok(frames);
        }
        Err(Error::damaged(&name, "it is too short"))
    }
}

/// Creates an object. It may exist already, because the client of the storage repeats requests.
async fn create_once(objects: &dyn Objects, name: &str, contents: Bytes) -> Result<()> {
    match objects.create(name, contents).await {
        Err(Error::Exists(_)) => Ok(()),
        other => other,
    }
}
