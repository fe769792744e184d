//! A file that is being exported.
//!
//! It is written as `NAME.partial`, synced and then renamed, so a failed export neither destroys an
//! earlier backup nor looks like a complete one. Devices, pipes and links are written in place.

use crate::fail::{Fail, Result};
use flate2::{Compression, write::GzEncoder};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

enum Encoder {
    Plain(File),
    Gzip(GzEncoder<File>),
    Zstd(zstd::Encoder<'static, File>),
}

/// The path of an incomplete file, which is deleted on drop.
struct Partial(PathBuf);

impl Drop for Partial {
    fn drop(&mut self) {
        // The file is already gone if it was renamed.
        let _ = fs::remove_file(&self.0);
    }
}

/// An unbuffered writer that compresses if the name ends with `.gz` or `.zst`.
pub(crate) struct Output {
    path: PathBuf,
    partial: Option<Partial>,
    encoder: Encoder,
}

impl Output {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let create = || {
            let existing = fs::symlink_metadata(path).ok();
            let in_place = existing.as_ref().is_some_and(|found| !found.is_file());
            let partial = (!in_place).then(|| Partial(path.with_added_extension("partial")));
            let file = File::create(partial.as_ref().map_or(path, |partial| &partial.0))?;
            if let Some(replaced) = existing.filter(|_| !in_place) {
                file.set_permissions(replaced.permissions())?;
            }
            let encoder = match path.extension().and_then(|extension| extension.to_str()) {
                Some("gz") => Encoder::Gzip(GzEncoder::new(file, Compression::fast())),
                Some("zst") => Encoder::Zstd(zstd::Encoder::new(file, 0)?),
                _ => Encoder::Plain(file),
            };
            Ok(Self { path: path.into(), partial, encoder })
        };
        create().map_err(|e| failed(path, &e))
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result {
        let written = match &mut self.encoder {
            Encoder::Plain(file) => file.write_all(bytes),
            Encoder::Gzip(encoder) => encoder.write_all(bytes),
            Encoder::Zstd(encoder) => encoder.write_all(bytes),
        };
        written.map_err(|e| failed(&self.path, &e))
    }

    /// Completes the file and gives it its name.
    pub(crate) fn finish(self) -> Result {
        let Self { path, partial, encoder } = self;
        let finish = || {
            let file = match encoder {
                Encoder::Plain(file) => file,
                Encoder::Gzip(encoder) => encoder.finish()?,
                Encoder::Zstd(encoder) => encoder.finish()?,
            };
            let Some(partial) = partial else { return Ok(()) };
            file.sync_all()?;
            fs::rename(&partial.0, &path)?;
            let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
        };
        finish().map_err(|e| failed(&path, &e))
    }
}

fn failed(path: &Path, error: &io::Error) -> Fail {
    Fail::io(format_args!("write {}", path.display()), error)
}
