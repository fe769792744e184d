//! Key files: 64 hexadecimal digits, as `openssl rand -hex 32` prints them.

use crate::{
    fail::{Fail, Result},
    out::Out,
};
use millpond_client::bson::{Binary, spec::BinarySubtype};
use millpond_repository::{Key, new_key};
use std::{
    fs::{self, File, OpenOptions},
    io::{ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

pub(super) fn read(path: &Path) -> Result<Key> {
    let text =
        fs::read(path).map_err(|why| Fail::io(format_args!("read {}", path.display()), &why))?;
    let digits: Option<Vec<_>> =
        text.trim_ascii().iter().map(|it| char::from(*it).to_digit(16)).collect();
    let digits = digits.filter(|it| it.len() == 2 * size_of::<Key>()).ok_or_else(|| {
        Fail::new(format!("{} is not a key file", path.display()), "a key is 64 hexadecimal digits")
    })?;
    Ok(std::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8))
}

/// Reads a key file. If there is none, first writes one that only its owner can read.
pub(super) fn read_or_create(path: &Path, out: &Out) -> Result<Key> {
    let create = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{}", new_key().map(|byte| format!("{byte:02x}")).concat())?;
        file.sync_all()?;
        File::open(std::path::absolute(path)?.with_file_name("."))?.sync_all()
    };
    match create() {
        Ok(()) => out.note(format!(
            "wrote a new key to {}: keep a copy outside the cluster, because no restore works without it",
            path.display()
        )),
        Err(why) if why.kind() == ErrorKind::AlreadyExists => {}
        Err(why) => return Err(Fail::io(format_args!("write {}", path.display()), &why)),
    }
    read(path)
}

pub(super) fn binary(key: &Key) -> Binary {
    Binary { subtype: BinarySubtype::Generic, bytes: key.to_vec() }
}
