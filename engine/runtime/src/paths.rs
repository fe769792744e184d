//! Blocking file system metadata operations, run on the thread pool. Shared by all production
//! backends.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the runtime implements file system access"
)]

use crate::{IoError, Result, Space, pool::Pool, sys};
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

/// How long a call waits before it is repeated because the process has too many open files.
const DESCRIPTOR_WAIT: Duration = Duration::from_millis(10);
/// Number of retries between warnings (10 s).
const WAITS_PER_WARNING: u32 = 1000;

/// Runs a blocking call on a path. Errors include the path.
///
/// Retries until a file descriptor is available, since exhaustion by connections is not a disk
/// failure. Each wait occupies a pool thread only for [`DESCRIPTOR_WAIT`], because files are also
/// closed on the pool.
pub(crate) async fn call<T: Send + 'static>(
    pool: &Pool,
    doing: &'static str,
    path: &Path,
    call: impl Fn(&Path) -> io::Result<T> + Send + Sync + 'static,
) -> Result<T> {
    let shared = Arc::new((call, PathBuf::from(path)));
    for waits in 0_u32.. {
        let job = Arc::clone(&shared);
        let done = pool.call(doing, move || {
            let done = job.0(&job.1);
            if done.as_ref().is_err_and(is_out_of_descriptors) {
                thread::sleep(DESCRIPTOR_WAIT);
            }
            done
        });
        match done.await? {
            Err(error) if is_out_of_descriptors(&error) => {
                if waits % WAITS_PER_WARNING == 0 {
                    tracing::warn!(path = %path.display(), "{doing} waits for a file \
                        descriptor: too many files and connections are open (see `ulimit -n`)");
                }
            }
            done => {
                return done.map_err(|source| IoError::Disk {
                    doing,
                    path: path.to_path_buf(),
                    source,
                });
            }
        }
    }
    unreachable!("the call is repeated until it returns something else")
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// See [`crate::Rt::rename`].
pub(crate) async fn rename(pool: &Pool, from: &Path, to: &Path) -> Result<()> {
    let to = to.to_path_buf();
    call(pool, "rename", from, move |from| fs::rename(from, &to)).await
}

/// See [`crate::Rt::remove`].
pub(crate) async fn remove(pool: &Pool, path: &Path) -> Result<()> {
    call(pool, "remove", path, |path| fs::remove_file(path)).await
}

/// See [`crate::Rt::links`].
pub(crate) async fn links(pool: &Pool, path: &Path) -> Result<u64> {
    call(pool, "stat", path, |path| fs::symlink_metadata(path).map(|found| found.nlink())).await
}

/// See [`crate::Rt::create_dir_all`].
pub(crate) async fn create_dir_all(pool: &Pool, dir: &Path) -> Result<()> {
    call(pool, "create", dir, |dir| fs::create_dir_all(dir)).await
}

/// See [`crate::Rt::remove_dir`].
pub(crate) async fn remove_dir(pool: &Pool, dir: &Path) -> Result<()> {
    call(pool, "remove", dir, |dir| fs::remove_dir(dir)).await
}

/// See [`crate::Rt::list`].
pub(crate) async fn list(pool: &Pool, dir: &Path) -> Result<Vec<String>> {
    let names = |dir: &Path| {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    };
    call(pool, "list", dir, names).await
}

/// See [`crate::Rt::sync_dir`].
pub(crate) async fn sync_dir(pool: &Pool, dir: &Path) -> Result<()> {
    call(pool, "sync", dir, |dir| fs::File::open(dir)?.sync_all()).await
}

/// See [`crate::Rt::space`].
pub(crate) async fn space(pool: &Pool, dir: &Path) -> Result<Space> {
    call(pool, "get free space of", dir, sys::space).await
}
