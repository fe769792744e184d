//! `millpond completions` and `millpond man`: for the shell and for the manual.

use super::{
    command,
    fail::{Fail, Result},
    out::Out,
};
use clap::Args;
use clap_complete::Shell;
use std::{fs, path::PathBuf};

/// Print a completion script for a shell
#[derive(Args)]
#[command(after_help = "\
Examples:
  source <(millpond completions bash)
  millpond completions fish > ~/.config/fish/completions/millpond.fish")]
pub(super) struct Completions {
    /// Shell
    shell: Shell,
}

impl Completions {
    pub(super) fn run(self, out: &mut Out) -> Result {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command(), "millpond", &mut script);
        out.bytes(&script)
    }
}

/// Print the manual page, or write the pages of all commands to a directory
#[derive(Args)]
pub(super) struct Man {
    /// Directory for one page per command
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Man {
    pub(super) fn run(self, out: &mut Out) -> Result {
        let Some(dir) = self.dir else {
            let mut page = Vec::new();
            clap_mangen::Man::new(command())
                .render(&mut page)
                .map_err(|e| Fail::io("render the page", &e))?;
            return out.bytes(&page);
        };
        let doing = format!("write into {}", dir.display());
        fs::create_dir_all(&dir).map_err(|e| Fail::io(&doing, &e))?;
        clap_mangen::generate_to(command(), &dir).map_err(|e| Fail::io(&doing, &e))?;
        out.note(format!("wrote the pages into {}", dir.display()));
        Ok(())
    }
}
