//! The file of profiles, `$XDG_CONFIG_HOME/millpond/profiles.toml`.
//!
//! The file never holds a password. Only its owner can read it, and it is replaced atomically: of
//! two concurrent changes, the later one wins.

use crate::fail::{Fail, Result};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    env,
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// The connection options of one cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Connection {
    pub(super) server: Vec<String>,
    pub(super) tls_ca: Option<PathBuf>,
    pub(super) tls_cert: Option<PathBuf>,
    pub(super) tls_key: Option<PathBuf>,
    pub(super) username: Option<String>,
    pub(super) password_file: Option<PathBuf>,
}

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Profiles {
    /// The profile that applies without `--profile`.
    pub(super) current: Option<String>,
    pub(super) profiles: BTreeMap<String, Connection>,
}

/// Returns the path of the file, or `None` without a home directory.
fn path() -> Option<PathBuf> {
    let dir = |name| env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let config = dir("XDG_CONFIG_HOME").or_else(|| Some(dir("HOME")?.join(".config")))?;
    Some(config.join("millpond/profiles.toml"))
}

impl Profiles {
    /// Reads the file. A missing file has no profiles.
    pub(super) fn load() -> Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        match fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|e| {
                let message = format!("invalid profiles in {}: {}", path.display(), e.message());
                Fail::new(message, "correct the file, or remove it")
            }),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(e) => Err(Fail::io(format_args!("read {}", path.display()), &e)),
        }
    }

    /// Replaces the file.
    pub(super) fn save(&self) -> Result {
        let path = path().ok_or_else(|| {
            Fail::new("there is no directory for profiles", "set XDG_CONFIG_HOME or HOME")
        })?;
        toml::to_string(self)
            .map_err(io::Error::other)
            .and_then(|text| replace(&path, &text))
            .map_err(|e| Fail::io(format_args!("write {}", path.display()), &e))
    }

    /// Returns a profile, or an error if it does not exist.
    pub(super) fn get(&self, name: &str) -> Result<&Connection> {
        self.profiles.get(name).ok_or_else(|| {
            Fail::new(format!("there is no profile {name}"), "see `millpond profile list`")
        })
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().expect("the file is in a directory");
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    // A process with the same id may have left it behind.
    let _ = fs::remove_file(&temporary);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
}
