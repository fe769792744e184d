//! Opens a log directory. First start, clean restart and crash recovery share one code path.

use crate::{
    config::LogConfig,
    error::{LogError, Result},
    groups::Groups,
    journal::{
        Journal,
        file::{make_spare, mark, spare_path},
        format::{FRAME_HEAD_BYTES, FileHeader, NOT_IN_USE, commit_disk_len},
        recovery::{TornTail, invalidate_torn, recover},
        sector::Stamps,
    },
    log::Log,
    log_dir::LogDir,
    store::Store,
    tasks,
    trash::Trash,
};
use millpond_runtime::{File, Open, Rt, Runtime, limits::BLOCK_BYTES};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    rc::Rc,
};

/// Summary of recovery, for the startup log line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// Whether the log directory was empty.
    pub fresh: bool,
    /// Groups.
    pub groups: usize,
    /// Live journal files read.
    pub files: usize,
    /// Retained journal files, of which only the index was read.
    pub files_retained: usize,
    /// Journal commits read.
    pub commits: u64,
    /// Entries read that are not in segments yet.
    pub entries: u64,
    /// Bytes of the journal read.
    pub bytes: u64,
    /// End of the journal: the file and byte position of the next commit.
    pub end: Option<(PathBuf, u64)>,
    /// The torn commit that was discarded, if any.
    pub torn: Option<TornTail>,
    /// Whether the last journal file was discarded for an incomplete checkpoint.
    pub discarded_file: bool,
    /// How long it took, in microseconds.
    pub took_us: u64,
}

impl Log {
    /// Opens and recovers the log directory, or initializes it if empty or absent. All recovered
    /// data is durable on return.
    pub async fn open(rt: Runtime, dir: PathBuf, config: LogConfig) -> Result<(Self, Recovered)> {
        config.check()?;
        let began = rt.mono();
        let (journal_dir, groups_dir) = (dir.join("journal"), dir.join("groups"));
        for made in [&journal_dir, &groups_dir] {
            rt.create_dir_all(made).await?;
        }
        for parent in dir.ancestors().take(3).chain([journal_dir.as_path(), &groups_dir]) {
            // The last ancestor of a relative path is empty and means the current directory.
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            // Also persists directory changes that an earlier process did not sync.
            rt.sync_dir(parent).await?;
        }
        let mut found = recover(&rt, &journal_dir, &config).await?;
        let fresh = found.live.is_empty();
        if fresh {
            refuse_orphans(&rt, &journal_dir, &groups_dir).await?;
        }
        found.spares = usable_spares(&rt, &journal_dir, &found.spares, &config).await?;
        assert!(
            found.live.first().is_none_or(|(_, checkpointed)| *checkpointed),
            "recovery can begin with the oldest file"
        );
        invalidate_torn(&found).await?;
        let last = found.live.last().map(|(file, _)| file.clone());
        let mut recovered = Recovered {
            fresh,
            files: found.live.len(),
            files_retained: found.retained.len(),
            commits: found.commits,
            bytes: found.bytes,
            end: last.as_ref().map(|last| (last.path.clone(), found.position)),
            torn: found.torn.take(),
            discarded_file: found.discarded_file,
            ..Recovered::default()
        };
        let replay = std::mem::take(&mut found.replay);
        let groups = replay.finish().map_err(|error| LogError::Corrupt {
            file: journal_dir.clone(),
            position: 0,
            len: 0,
            what: error.to_string(),
        })?;
        recovered.groups = groups.len();
        recovered.entries = groups.values().map(|g| g.tail.unflushed() as u64).sum();
        if let Some(last) = &last {
            // The last commit may be intact but unsynced. Make it durable before serving it or
            // deleting files based on it.
            last.file.sync().await?;
        }
        let trash = Rc::new(Trash::open(&rt, dir.join("trash"), config.trash_step_bytes).await?);
        let store = Store::open(&rt, &groups_dir, trash, &config, groups.values()).await?;
        let journal = Journal::new(journal_dir, config, found, Stamps::new(rt.rand()));
        let groups = Groups::new(groups, &journal.config, rt.wall_ms());
        let log_dir = Rc::new(LogDir::new(rt, dir, journal, groups, Rc::new(store)));
        log_dir.backlog.set_space(log_dir.rt.space(&log_dir.dir).await?, log_dir.config());
        begin_writing(&log_dir, fresh).await?;
        log_dir.groups.borrow().check();
        log_dir.journal.check();
        recovered.took_us = (log_dir.rt.mono() - began) / 1000;
        tasks::spawn(&log_dir);
        Ok((Self { log_dir }, recovered))
    }
}

/// Fails if group data exists with an empty journal, which means that the journal was removed.
async fn refuse_orphans(rt: &Runtime, journal_dir: &Path, groups_dir: &Path) -> Result<()> {
    let names = rt.list(groups_dir).await?;
    match names.first() {
        None => Ok(()),
        Some(name) => Err(LogError::Corrupt {
            file: journal_dir.to_path_buf(),
            position: 0,
            len: 0,
            what: format!(
                "the journal is gone or empty, though {} holds data of {} groups",
                groups_dir.join(name).display(),
                names.len()
            ),
        }),
    }
}

/// Marks spare files as unused, since their old names may reappear, and removes those of another
/// length.
///
/// A crash between a rename and its sync can leave both names. The spare name is then removed,
/// whether the other is a live file or another spare.
async fn usable_spares(
    rt: &Runtime,
    dir: &Path,
    spares: &BTreeSet<u64>,
    config: &LogConfig,
) -> Result<BTreeSet<u64>> {
    let mut usable = BTreeSet::new();
    for &seq in spares {
        let path = spare_path(dir, seq);
        let file = rt.open(&path, Open::Read).await?;
        let file_len = file.len().await?;
        let is_readable = file.read_at(0, BLOCK_BYTES).await.is_ok();
        file.close().await?;
        let is_second_name = rt.links(&path).await? > 1;
        if is_readable && !is_second_name && file_len >= BLOCK_BYTES as u64 {
            let (cluster_id, node_id, log_dir) =
                (config.cluster_id, config.node_id, config.log_dir);
            mark(
                rt,
                dir,
                seq,
                FileHeader {
                    cluster_id,
                    node_id,
                    log_dir,
                    file_seq: NOT_IN_USE,
                    nonce: rt.rand(),
                    file_len,
                },
            )
            .await?;
        }
        if is_readable && !is_second_name && file_len == config.journal_file_bytes {
            usable.insert(seq);
        } else {
            rt.remove(&path).await?;
        }
    }
    rt.sync_dir(dir).await?;
    Ok(usable)
}

/// Starts the first file of a new journal, or writes a sync marker in an existing one. Runs before
/// the tasks start.
async fn begin_writing(log_dir: &LogDir, fresh: bool) -> Result<()> {
    if fresh {
        if log_dir.journal.state.borrow().prepared.is_empty() {
            let spare = log_dir.journal.state.borrow().spares.first().copied();
            let spare = match spare {
                Some(spare) => spare,
                None => {
                    make_spare(
                        &log_dir.rt,
                        &log_dir.journal.dir,
                        1,
                        log_dir.config().journal_file_bytes,
                        async |_| true,
                    )
                    .await?;
                    1
                }
            };
            log_dir.journal.prepare_next(&log_dir.rt, spare).await?;
        }
        let frames = log_dir.opening_frames();
        log_dir.journal.begin_first(frames);
    }
    let checkpoint_bytes = commit_disk_len(
        log_dir.opening_frames().iter().map(|(_, payload)| FRAME_HEAD_BYTES + payload.len()).sum(),
    );
    log_dir.journal.state.borrow_mut().checkpoint_bytes = checkpoint_bytes;
    tasks::journal_writer::write_pending(log_dir).await;
    Ok(())
}
