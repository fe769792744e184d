//! What the program adds to the command line: the commands that need the code of a node.

use crate::{fail::Result, out::Out};
use clap::{ArgMatches, Command};

/// A command that starts a node, or works on its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalCommand {
    /// `millpond serve`
    Serve,
    /// `millpond init`
    Init,
    /// `millpond inspect`
    Inspect,
    /// `millpond node recover`
    Recover,
}

/// The implementation of each [`LocalCommand`].
pub trait Program {
    /// Adds the arguments and the help to `command`, which has only its name.
    fn define(&self, which: LocalCommand, command: Command) -> Command;

    /// Runs a command with the arguments that were parsed by its definition.
    fn run(&self, which: LocalCommand, arguments: &ArgMatches, out: &mut Out) -> Result;
}

/// Completes the local commands of `root`.
pub(crate) fn define(program: &dyn Program, root: Command) -> Command {
    let defined = |which| move |command| program.define(which, command);
    root.mut_subcommand("serve", defined(LocalCommand::Serve))
        .mut_subcommand("init", defined(LocalCommand::Init))
        .mut_subcommand("inspect", defined(LocalCommand::Inspect))
        .mut_subcommand("node", |node| {
            node.mut_subcommand("recover", defined(LocalCommand::Recover))
        })
}
