//! Runs commands, above all `millpond`, and captures their output.

use std::{
    io::Write,
    os::unix::process::ExitStatusExt,
    process::{Command, Output, Stdio},
};

/// Path of the program under test.
pub(crate) const MILLPOND: &str = env!("CARGO_BIN_EXE_millpond");

/// Exit code and output of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    /// As a shell reports it: 128 plus the number of a signal. kcat can crash on its way out.
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().or(output.status.signal().map(|n| 128 + n)).unwrap(),
            out: String::from_utf8(output.stdout).expect("text"),
            err: String::from_utf8(output.stderr).expect("text"),
        }
    }
}

impl CommandOutput {
    /// Runs a command to completion.
    pub(crate) fn of(command: &mut Command) -> Self {
        command.output().unwrap_or_else(|error| panic!("{command:?}: {error}")).into()
    }

    /// The lines of standard output as JSON.
    pub(crate) fn json(&self) -> Vec<serde_json::Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        self.out.lines().map(parse).collect()
    }

    /// Asserts that the command succeeded.
    #[track_caller]
    pub(crate) fn ok(self) -> Self {
        assert!(self.code == 0, "exit code {}\n{}{}", self.code, self.out, self.err);
        self
    }

    /// Asserts that the command failed, and that its error output contains `reason`.
    #[track_caller]
    pub(crate) fn fails_with(self, reason: &str) {
        assert!(self.code != 0 && self.err.contains(reason), "expected {reason:?}: {self:?}");
    }
}

/// Builds the command in an [`isolated`] environment.
pub(crate) fn millpond(args: &[&str]) -> Command {
    isolated(MILLPOND, args)
}

/// Builds a command without the user's profiles, and without inherited `MILLPOND_*` variables except
/// `MILLPOND_RUNTIME` and `MILLPOND_SPLIT_EVERY`.
pub(crate) fn isolated(program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null());
    command.env("XDG_CONFIG_HOME", concat!(env!("CARGO_TARGET_TMPDIR"), "/no-profiles"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MILLPOND_")) {
        if !["MILLPOND_RUNTIME", "MILLPOND_SPLIT_EVERY"].contains(&name.as_str()) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs the command to completion.
pub(crate) fn run(args: &[&str]) -> CommandOutput {
    run_with(args, b"")
}

/// Runs the command to completion with `input` as standard input.
pub(crate) fn run_with(args: &[&str], input: &[u8]) -> CommandOutput {
    let mut command = millpond(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary was built for this test");
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.to_vec();
    let feeder = std::thread::spawn(move || {
        // The command may close its input early.
        let _ = stdin.write_all(&input);
    });
    let output = child.wait_with_output().expect("it ends");
    feeder.join().expect("it only writes");
    output.into()
}
