//! Working directories of the commands.

use anyhow::{Context, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// A working directory, removed on drop unless `keep` is set.
#[derive(Debug)]
pub(crate) struct Scratch {
    path: PathBuf,
    keep: bool,
}

impl Scratch {
    /// Uses `dir`, which must be empty or missing, or creates a directory in the current one.
    pub(crate) fn new(dir: Option<&Path>, name: &str, keep: bool) -> Result<Self> {
        let path = dir.map_or_else(
            || PathBuf::from(format!("millpond-{name}-{}", std::process::id())),
            Path::to_owned,
        );
        fs::create_dir_all(&path).with_context(|| format!("creating {}", path.display()))?;
        let mut inside =
            fs::read_dir(&path).with_context(|| format!("listing {}", path.display()))?;
        ensure!(
            inside.next().is_none(),
            "{} is not empty; specify an empty or nonexistent directory",
            path.display()
        );
        Ok(Self { path, keep })
    }

    /// Creates `dir` or, if it exists, a directory in it. The default is as for [`Self::new`].
    pub(crate) fn inside(dir: Option<&Path>, name: &str) -> Result<Self> {
        let unique = format!("millpond-{name}-{}", std::process::id());
        let inner = dir.filter(|dir| dir.exists()).map(|dir| dir.join(unique));
        Self::new(inner.as_deref().or(dir), name, false)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Disables removal on drop.
    pub(crate) fn keep(&mut self) {
        self.keep = true;
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.keep
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_directory_must_be_empty_and_is_removed_unless_kept() {
        let outer = tempfile::tempdir().expect("a directory");
        let path = outer.path().join("x");
        drop(Scratch::new(Some(&path), "test", false).expect("made"));
        assert!(!path.exists());
        let mut kept = Scratch::new(Some(&path), "test", false).expect("made");
        kept.keep();
        fs::write(path.join("file"), "x").expect("written");
        drop(kept);
        assert!(path.exists());
        Scratch::new(Some(&path), "test", false).expect_err("there is something in it");
    }
}
