//! Atomic replacement of single-block files: write a temporary file, sync it, rename it and sync
//! the directory. After a power cut the file has either its old or its new contents.

use bytes::BufMut;
use millpond_runtime::{File as _, IoBuf, IoError, Open, Rt, Runtime, limits::BLOCK_BYTES};
use std::{io, path::Path};

/// Returns the name of the temporary file.
pub(super) fn temp_name(name: &str) -> String {
    format!("{name}.new")
}

/// Reads the file without validating it; `None` if it does not exist.
pub(super) async fn read(rt: &Runtime, path: &Path) -> Result<Option<Vec<u8>>, IoError> {
    let file = match rt.open(path, Open::Read).await {
        Ok(file) => file,
        Err(IoError::Disk { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let bytes = file.read_at(0, BLOCK_BYTES).await?.to_vec();
    file.close().await?;
    Ok(Some(bytes))
}

/// Atomically replaces the file with `bytes`, at most one block, padded with zeros. The contents
/// are durable on return.
pub(super) async fn replace(
    rt: &Runtime,
    dir: &Path,
    name: &str,
    mut bytes: Vec<u8>,
) -> Result<(), IoError> {
    assert!(bytes.len() <= BLOCK_BYTES, "{} bytes of {name} are more than a block", bytes.len());
    bytes.put_bytes(0, BLOCK_BYTES - bytes.len());
    let (new, name) = (dir.join(temp_name(name)), dir.join(name));
    let file = rt.open(&new, Open::Create).await?;
    let mut buf = file.buf(BLOCK_BYTES);
    buf.put(&bytes);
    file.write_at(0, buf).await?;
    file.sync().await?;
    file.close().await?;
    rt.rename(&new, &name).await?;
    rt.sync_dir(dir).await
}
