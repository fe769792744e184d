//! The segments of all groups of a log directory, and the locks on them.
//!
//! Reads take no lock. Appending and deleting take one [`Claim`] on the group, and compaction a
//! separate one. Deletions for a trim or drop wait until its journal frame is synced, so recovery
//! never refers to missing files.

use crate::{
    config::LogConfig,
    damage::{self, DamageTracker},
    error::Result,
    group::Group,
    lsn::Lsn,
    segment::{GroupSegments, SegmentCache, SegmentName, group::Mark, read_limiter::ReadLimiter},
    trash::Trash,
};
use millpond_runtime::{GroupId, Offset, Rt, Runtime};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::{Path, PathBuf},
    rc::Rc,
};
use tokio::sync::Notify;

/// Retries of a read whose segment file was removed just before it was opened.
pub(crate) const SEGMENT_TRIES: u32 = 8;

/// The block cache size is the tail's memory limit divided by this.
const BLOCK_CACHE_DIVISOR: usize = 16;

/// Files to delete once a journal frame is synced.
pub(crate) enum PendingDeletion {
    /// Segments before the offset.
    Trim(GroupId, Offset),
    /// All segments of a group.
    Drop(Rc<GroupSegments>),
}

/// Segments, claims and pending deletions of all groups.
pub(crate) struct Store {
    dir: PathBuf,
    cache: Rc<SegmentCache>,
    groups: RefCell<BTreeMap<GroupId, Rc<GroupSegments>>>,
    claimed: RefCell<BTreeSet<(GroupId, ClaimKind)>>,
    /// Signalled when a claim is released.
    released: Notify,
    deletions: RefCell<VecDeque<(Lsn, PendingDeletion)>>,
    /// Groups whose files are being deleted, or are about to be.
    dropping: RefCell<BTreeSet<GroupId>>,
    /// See [`crate::damage`].
    pub(crate) damage: DamageTracker,
}

impl Store {
    /// Returns the limiter for segment reads.
    pub(crate) fn read_limiter(&self) -> &ReadLimiter {
        self.cache.read_limiter()
    }

    /// Opens the segments of all groups and removes unused group directories. The state in `groups`
    /// must be durable, since files are deleted based on it.
    pub(crate) async fn open<'a>(
        rt: &Runtime,
        dir: &Path,
        trash: Rc<Trash>,
        config: &LogConfig,
        groups: impl Iterator<Item = &'a Group>,
    ) -> Result<Self> {
        let cache = Rc::new(SegmentCache::new(
            rt.clone(),
            trash,
            config.open_segments_max,
            config.tail_bytes_max / BLOCK_CACHE_DIVISOR,
        ));
        let damage = DamageTracker::default();
        let (mut open, mut dirs) = (BTreeMap::new(), BTreeSet::new());
        for group in groups {
            let flushed = &group.flushed;
            let mark = flushed.segment.map(|s| Mark {
                name: SegmentName { base_offset: s.base_offset, generation: s.generation },
                position: s.position,
                next_offset: flushed.next_offset,
            });
            let at = group_dir(dir, group.id, installs(group));
            dirs.insert(name_of(group.id, installs(group)));
            let segments = match GroupSegments::open(
                cache.clone(),
                at.clone(),
                group.id,
                mark,
                flushed.index,
                group.start_offset,
            )
            .await
            {
                // A replica can be rebuilt from the others.
                Err(error) if group.replica.is_some() && damage::is_permanent(&error) => {
                    damage.mark_damaged(group.id, &error);
                    GroupSegments::new(cache.clone(), at, group.id)
                }
                segments => segments?,
            };
            open.insert(group.id, Rc::new(segments));
            rt.yield_if_needed().await;
        }
        for name in rt.list(dir).await? {
            match group_of(&name) {
                Some(_) if dirs.contains(&name) => {}
                Some(id) => {
                    GroupSegments::new(cache.clone(), dir.join(&name), id).remove_all().await?
                }
                None => {
                    tracing::warn!(
                        dir = %dir.join(&name).display(),
                        "ignoring unknown entry in the groups directory"
                    )
                }
            }
        }
        Ok(Self {
            dir: dir.to_path_buf(),
            cache,
            groups: RefCell::new(open),
            claimed: RefCell::default(),
            released: Notify::new(),
            deletions: RefCell::default(),
            dropping: RefCell::default(),
            damage,
        })
    }

    /// Returns a group's segments, if any. Fails if they are damaged.
    pub(crate) fn get(&self, group: GroupId) -> Result<Option<Rc<GroupSegments>>> {
        self.damage.ensure_intact(group)?;
        Ok(self.groups.borrow().get(&group).cloned())
    }

    /// A group's segments, to which some may be added. `installs` as
    /// [`crate::replica::Replica::installs`].
    pub(crate) fn get_or_new(&self, group: GroupId, installs: u32) -> Rc<GroupSegments> {
        let new = || {
            Rc::new(GroupSegments::new(
                self.cache.clone(),
                group_dir(&self.dir, group, installs),
                group,
            ))
        };
        self.groups.borrow_mut().entry(group).or_insert_with(new).clone()
    }

    /// Bytes of a group's segments on disk.
    pub(crate) fn bytes(&self, group: GroupId) -> u64 {
        self.groups.borrow().get(&group).map_or(0, |s| s.bytes())
    }

    /// The group's segments are to be deleted once `lsn` is synced.
    pub(crate) fn dropped(&self, group: GroupId, lsn: Lsn) {
        if let Some(segments) = self.groups.borrow_mut().remove(&group) {
            segments.mark_deleted();
            self.deletions.borrow_mut().push_back((lsn, PendingDeletion::Drop(segments)));
        }
        if self.has_deletions(group) {
            self.dropping.borrow_mut().insert(group);
        }
        self.damage.forget(group);
    }

    /// Whether a dropped group may still have files, which would collide with a new group of that
    /// id.
    pub(crate) fn is_dropping(&self, group: GroupId) -> bool {
        self.dropping.borrow().contains(&group)
    }

    /// Records that one pending deletion of a group has finished.
    pub(crate) fn done(&self, group: GroupId) {
        if !self.has_deletions(group) {
            self.dropping.borrow_mut().remove(&group);
        }
    }

    fn has_deletions(&self, group: GroupId) -> bool {
        self.deletions.borrow().iter().any(|(_, deletion)| deletion.group() == group)
    }

    /// Replaces a group's segments. The old ones are deleted once `lsn` is synced.
    pub(crate) fn replaced(&self, group: GroupId, new: Rc<GroupSegments>, lsn: Lsn) {
        if let Some(before) = self.groups.borrow_mut().insert(group, new) {
            before.mark_deleted();
            self.deletions.borrow_mut().push_back((lsn, PendingDeletion::Drop(before)));
        }
    }

    /// Returns a group's segment directory after `installs` snapshots.
    pub(crate) fn dir_of(&self, group: GroupId, installs: u32) -> PathBuf {
        group_dir(&self.dir, group, installs)
    }

    /// Returns the shared segment cache.
    pub(crate) fn cache(&self) -> &Rc<SegmentCache> {
        &self.cache
    }

    /// Segments before `start` are to be deleted once `lsn` is synced.
    pub(crate) fn trimmed(&self, group: GroupId, start: Offset, lsn: Lsn) {
        self.deletions.borrow_mut().push_back((lsn, PendingDeletion::Trim(group, start)));
    }

    /// Takes the next deletion whose frame is synced and whose group is unclaimed.
    pub(crate) fn take_deletion(self: &Rc<Self>, synced: Lsn) -> Option<(PendingDeletion, Claim)> {
        let mut deletions = self.deletions.borrow_mut();
        let claimed = self.claimed.borrow();
        let free = |deletion: &PendingDeletion| {
            // Trims may run during a compaction. A drop waits for the cancelled compaction to end,
            // so that it sees all files.
            let compacting = matches!(deletion, PendingDeletion::Drop(_))
                && claimed.contains(&(deletion.group(), ClaimKind::Compact));
            !compacting && !claimed.contains(&(deletion.group(), ClaimKind::Change))
        };
        let at = deletions
            .iter()
            .take_while(|(lsn, _)| *lsn <= synced)
            .position(|(_, deletion)| free(deletion))?;
        drop(claimed);
        let (_, deletion) = deletions.remove(at)?;
        let claim = self.claim(deletion.group())?;
        Some((deletion, claim))
    }

    /// Takes the exclusive claim to append to or delete a group's segments; `None` if it is held.
    pub(crate) fn claim(self: &Rc<Self>, group: GroupId) -> Option<Claim> {
        self.claim_to(group, ClaimKind::Change)
    }

    /// Waits for the claim to be free and takes it.
    pub(crate) async fn wait_for_claim(self: &Rc<Self>, group: GroupId) -> Claim {
        loop {
            let released = self.released.notified();
            if let Some(claim) = self.claim(group) {
                return claim;
            }
            released.await;
        }
    }

    /// Takes the exclusive claim to receive a snapshot of the group.
    pub(crate) fn claim_receive(self: &Rc<Self>, group: GroupId) -> Option<Claim> {
        self.claim_to(group, ClaimKind::Receive)
    }

    /// Takes the exclusive claim to compact a group. Does not block flushes or trims: compaction
    /// may take minutes, and an unflushed group pins the shared journal.
    pub(crate) fn claim_compaction(self: &Rc<Self>, group: GroupId) -> Option<Claim> {
        self.claim_to(group, ClaimKind::Compact)
    }

    /// Waits until no compaction of the group runs.
    pub(crate) async fn wait_for_compaction(&self, group: GroupId) {
        while self.claimed.borrow().contains(&(group, ClaimKind::Compact)) {
            self.released.notified().await;
        }
    }

    fn claim_to(self: &Rc<Self>, group: GroupId, kind: ClaimKind) -> Option<Claim> {
        self.claimed.borrow_mut().insert((group, kind)).then(|| Claim {
            store: self.clone(),
            group,
            kind,
        })
    }
}

impl PendingDeletion {
    pub(crate) fn group(&self) -> GroupId {
        match self {
            Self::Trim(group, _) => *group,
            Self::Drop(segments) => segments.group(),
        }
    }
}

/// Kind of exclusive access to a group's segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ClaimKind {
    /// Append, trim, drop.
    Change,
    /// Compact.
    Compact,
    /// Receive a snapshot.
    Receive,
}

/// Lock guard for one kind of access to a group's segments.
pub(crate) struct Claim {
    store: Rc<Store>,
    group: GroupId,
    kind: ClaimKind,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.store.claimed.borrow_mut().remove(&(self.group, self.kind));
        self.store.released.notify_waiters();
    }
}

/// Where a group's segments are.
#[must_use]
fn group_dir(dir: &Path, group: GroupId, installs: u32) -> PathBuf {
    dir.join(name_of(group, installs))
}

/// Returns a group's directory name: `<id>`, or `<id>.<installs>` after a snapshot install.
fn name_of(group: GroupId, installs: u32) -> String {
    if installs == 0 { group.0.to_string() } else { format!("{}.{installs}", group.0) }
}

/// Parses the group id from a directory name; `None` if it is not a group directory.
fn group_of(name: &str) -> Option<GroupId> {
    let (group, installs) = name.split_once('.').unwrap_or((name, "0"));
    let (group, installs) = (GroupId(group.parse().ok()?), installs.parse().ok()?);
    (name_of(group, installs) == name).then_some(group)
}

fn installs(group: &Group) -> u32 {
    group.replica.as_ref().map_or(0, |replica| replica.installs)
}
