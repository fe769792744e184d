//! A small disk for disk-full faults: a loop-mounted ext4 image at a node's directory.

use anyhow::{Context, Result, bail};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

/// Size of the sparse image file.
const BYTES: u64 = 3 << 30;

/// A mounted disk image. Unmounted on drop; the image file is kept for debugging.
#[derive(Debug)]
pub(crate) struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    /// Creates an image next to `at`, creates the directory `at` and mounts the image there.
    pub(crate) fn new(at: &Path) -> Result<Self> {
        let image = at.with_extension("disk");
        let doing = || {
            format!(
                "creating a small disk at {}; this requires root and loop devices",
                at.display()
            )
        };
        let file = File::create_new(&image).with_context(doing)?;
        file.set_len(BYTES).with_context(doing)?;
        run("mkfs.ext4", &[Path::new("-q"), Path::new("-F"), &image]).with_context(doing)?;
        fs::create_dir_all(at).with_context(doing)?;
        run("mount", &[Path::new("-o"), Path::new("loop"), &image, at]).with_context(doing)?;
        Ok(Self { mount_point: at.to_owned() })
    }

    fn filler(&self) -> PathBuf {
        self.mount_point.join("filler")
    }

    /// Allocates all remaining space.
    pub(crate) fn fill(&self) -> Result<()> {
        let path = self.filler();
        let mut file =
            File::create(&path).with_context(|| format!("creating {}", path.display()))?;
        let mut bytes = BYTES;
        // Halve the allocation size until almost no space is left.
        let mut length = 0;
        while bytes >= 4096 {
            match crate::sys::allocate(&mut file, length, bytes) {
                Ok(()) => length += bytes,
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => bytes /= 2,
                Err(error) => return Err(error).context("filling a disk"),
            }
        }
        Ok(())
    }

    /// Frees the space allocated by `fill`.
    pub(crate) fn empty(&self) -> Result<()> {
        fs::remove_file(self.filler()).context("removing the disk filler file")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if let Err(error) = run("umount", &[&self.mount_point]) {
            tracing::warn!(%error, "failed to unmount disk");
        }
    }
}

fn run(program: &str, args: &[&Path]) -> Result<()> {
    let out = Command::new(program)
        .args(args)
        .output()
        .with_context(|| format!("running `{program}`"))?;
    if !out.status.success() {
        bail!("`{program}`: {}", String::from_utf8_lossy(&out.stderr).trim());
    }
    Ok(())
}
