//! Receives a snapshot's files into a staging directory.

use super::Manifest;
use crate::{
    error::{LogError, Result},
    log::Log,
    log_dir::LogDir,
    segment::{GroupSegments, SegmentName, group::Mark},
    store::Claim,
};
use millpond_runtime::{AnyFile, File, GroupId, IoBuf, IoError, Open, Rt, limits::BLOCK_BYTES};
use std::{path::PathBuf, rc::Rc};

/// A snapshot being received. Cancel with [`Receiving::abandon`]; after a crash, startup removes
/// its files.
pub struct Receiving {
    log_dir: Rc<LogDir>,
    group: GroupId,
    manifest: Manifest,
    dir: PathBuf,
    installs: u32,
    /// The next file, and the next byte of it.
    file: usize,
    position: u64,
    open: Option<AnyFile>,
    claim: Claim,
}

/// A snapshot that is received, synced and verified, but not yet installed.
pub struct Received {
    pub(super) log_dir: Rc<LogDir>,
    pub(super) group: GroupId,
    pub(super) manifest: Manifest,
    pub(super) installs: u32,
    pub(super) segments: Rc<GroupSegments>,
    _claim: Claim,
}

impl Log {
    /// Starts receiving a snapshot for a local replica, at most one per group.
    ///
    /// # Errors
    /// [`LogError::Full`] if another one is being received, [`LogError::DiskFull`] if it would
    /// leave less than the reserve.
    pub async fn receive(&self, group: GroupId, manifest: Manifest) -> Result<Receiving> {
        let log_dir = Rc::clone(&self.log_dir);
        let claim = log_dir.store.claim_receive(group).ok_or(LogError::Full {
            what: "slot for incoming snapshots",
            used: 1,
            bound: 1,
        })?;
        let installs = {
            let groups = log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            let replica = g.replica.as_ref().ok_or_else(|| LogError::Replica {
                group,
                what: "cannot receive a snapshot: the group is unreplicated".into(),
            })?;
            replica.installs + 1
        };
        log_dir.ensure_disk_space(manifest.bytes(), log_dir.config().disk_reserve_bytes).await?;
        let dir = log_dir.store.dir_of(group, installs);
        // Remove the remains of an earlier failed transfer.
        GroupSegments::new(log_dir.store.cache().clone(), dir.clone(), group).remove_all().await?;
        log_dir.rt.create_dir_all(&dir).await?;
        Ok(Receiving {
            log_dir,
            group,
            manifest,
            dir,
            installs,
            file: 0,
            position: 0,
            open: None,
            claim,
        })
    }
}

impl Receiving {
    /// Returns the next file's number (from 0), the position in it and its remaining bytes; `None`
    /// when complete.
    #[must_use]
    pub fn wanted(&self) -> Option<(usize, u64, u64)> {
        let file = self.manifest.files.get(self.file)?;
        Some((self.file, self.position, file.bytes - self.position))
    }

    /// Writes the next bytes: whole 4096-byte blocks, at most the rest of the current file.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let (Some((_, position, left)), Some(file)) =
            (self.wanted(), self.manifest.files.get(self.file))
        else {
            return Err(self.transfer_error("more data than the manifest lists".into()));
        };
        let len = bytes.len() as u64;
        if bytes.is_empty() || !bytes.len().is_multiple_of(BLOCK_BYTES) || len > left {
            return Err(
                self.transfer_error(format!("{len} bytes where {left} are left of {}", file.name))
            );
        }
        let open = match self.open.take() {
            Some(open) => open,
            None => {
                self.log_dir.rt.open(&self.dir.join(file.name.to_string()), Open::Create).await?
            }
        };
        let mut buf = open.buf(bytes.len());
        buf.put(bytes);
        open.write_at(position, buf).await?;
        self.position += len;
        if len < left {
            self.open = Some(open);
            return Ok(());
        }
        self.halt_on_sync_error(open.sync().await);
        open.close().await?;
        (self.file, self.position) = (self.file + 1, 0);
        Ok(())
    }

    /// Makes the files durable and verifies all blocks, without decompressing them.
    pub async fn finish(self) -> Result<Received> {
        if self.wanted().is_some() {
            return Err(self.transfer_error("the transfer is incomplete".into()));
        }
        let rt = &self.log_dir.rt;
        for dir in [Some(self.dir.as_path()), self.dir.parent()].into_iter().flatten() {
            self.halt_on_sync_error(rt.sync_dir(dir).await);
        }
        let m = &self.manifest;
        let mark = m.files.last().map(|last| Mark {
            name: SegmentName {
                base_offset: last.name.base_offset,
                generation: last.name.generation,
            },
            position: last.bytes,
            next_offset: m.next_offset,
        });
        // Open the segments as startup would.
        let cache = self.log_dir.store.cache().clone();
        let segments =
            GroupSegments::open(cache, self.dir.clone(), self.group, mark, m.index, m.start_offset)
                .await?;
        segments.verify(&async |_| ()).await?;
        let Self { log_dir, group, manifest, installs, claim, .. } = self;
        Ok(Received {
            log_dir,
            group,
            manifest,
            installs,
            segments: Rc::new(segments),
            _claim: claim,
        })
    }

    /// Removes the files received so far.
    pub async fn abandon(self) -> Result<()> {
        drop(self.open);
        GroupSegments::new(self.log_dir.store.cache().clone(), self.dir.clone(), self.group)
            .remove_all()
            .await
    }

    /// Halts the node if a sync failed, since the state of the disk is then unknown.
    fn halt_on_sync_error(&self, synced: Result<(), IoError>) {
        if let Err(error) = synced {
            self.log_dir.fail(&format!("receiving a snapshot of group {}: {error}", self.group));
        }
    }

    fn transfer_error(&self, what: String) -> LogError {
        LogError::Corrupt {
            file: self.dir.clone(),
            position: self.position,
            len: 0,
            what: format!("snapshot transfer failed: {what}"),
        }
    }
}

impl Received {
    /// Returns the manifest.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Removes the received files.
    pub async fn abandon(self) -> Result<()> {
        self.segments.remove_all().await
    }
}
