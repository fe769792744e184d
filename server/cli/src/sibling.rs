//! Programs that are installed beside `millpond`, and that some of its commands start.

use crate::fail::{Fail, Result};
use std::{env, io, os::unix::process::CommandExt, process::Command};

/// Such a program.
pub(crate) struct Sibling {
    pub(crate) name: &'static str,
    /// The command that builds it.
    pub(crate) build: &'static str,
}

impl Sibling {
    /// Returns the command for the program beside this executable, or else in `PATH`.
    pub(crate) fn command(&self) -> Result<Command> {
        let this = env::current_exe().map_err(|e| Fail::io("find this program", &e))?;
        let beside = this.with_file_name(self.name);
        let mut command = Command::new(if beside.is_file() { beside } else { self.name.into() });
        command.env("MILLPOND_PROGRAM", this);
        Ok(command)
    }

    /// Replaces this process. Returns only on failure.
    pub(crate) fn exec(&self, command: &mut Command) -> Result {
        let error = command.exec();
        if error.kind() != io::ErrorKind::NotFound {
            return Err(Fail::io(format_args!("run {}", command.get_program().display()), &error));
        }
        Err(Fail::new(
            format!("the program {} was not found beside millpond or in PATH", self.name),
            format!("run `{}`, and install it beside millpond", self.build),
        ))
    }
}
