//! The `millpond` program that the harness starts as its server.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

/// Returns the first of: `given` by `--program`, the `millpond` that started the harness, the one
/// beside this executable, the one in `PATH`.
pub(crate) fn locate(given: Option<&Path>) -> PathBuf {
    let beside = || Some(env::current_exe().ok()?.with_file_name("millpond"));
    given
        .map(Path::to_owned)
        .or_else(|| env::var_os("MILLPOND_PROGRAM").map(PathBuf::from))
        .or_else(|| beside().filter(|path| path.is_file()))
        .unwrap_or_else(|| "millpond".into())
}

/// Returns the environment variables that a started server must not inherit, because they are
/// meant for another server. The runtime is inherited.
pub(crate) fn foreign_settings() -> impl Iterator<Item = OsString> {
    env::vars_os()
        .map(|(name, _)| name)
        .filter(|name| name.as_encoded_bytes().starts_with(b"MILLPOND_"))
        .filter(|name| name != "MILLPOND_RUNTIME")
}
