//! `millpond completions` and `millpond man`: for the shell and for the manual.

use crate::{
    complete,
    fail::{Fail, Result},
    out::Out,
};
use clap::{Args, Command};
use clap_complete::Shell;
use std::{fs, path::PathBuf};

/// Print a completion script for a shell
#[derive(Args)]
#[command(after_help = "\
In bash, zsh and fish, the script also completes the names of topics, groups,
collections and profiles.

Examples:
  source <(millpond completions bash)
  millpond completions fish > ~/.config/fish/completions/millpond.fish")]
pub(crate) struct Completions {
    /// Shell
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(self, mut root: Command, out: &mut Out) -> Result {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut root, "millpond", &mut script);
        out.bytes(with_names(self.shell, &String::from_utf8_lossy(&script)).as_bytes())
    }
}

/// The start of the completion function that clap generates for bash and zsh.
const FUNCTION: &str = "_millpond() {\n";

/// Bash inserts candidates as they are, so names are quoted here: clients choose them.
const BASH_NAMES: &str = r#"    local names name
    if names=$("${1/#\~/$HOME}" REQUEST "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null); then
        COMPREPLY=()
        compopt +o default +o bashdefault 2>/dev/null
        [[ -n $names ]] && while IFS= read -r name; do
            printf -v name %q "$name"
            COMPREPLY+=("$name")
        done <<< "$names"
        return 0
    fi
"#;

const ZSH_NAMES: &str = r#"    local names typed="${words[1,CURRENT-1]} $PREFIX"
    if names=$(${~words[1]} REQUEST "$typed" 2>/dev/null); then
        compset -P '--[a-z-]##='
        compadd -- ${(f)names}
        return
    fi
"#;

/// Fish applies the first rule only to positional arguments, so options need the second.
const FISH_NAMES: &str = r#"
function __fish_millpond_find_names
    set -g __fish_millpond_names (millpond REQUEST (commandline -cp) 2>/dev/null)
end
complete -c millpond -f -n __fish_millpond_find_names -a '$__fish_millpond_names'
complete -c millpond -s g -l group -l profile -l into -l beside -x \
    -n __fish_millpond_find_names -a '$__fish_millpond_names'
"#;

/// Extends a generated script so that it requests names from [`complete`].
fn with_names(shell: Shell, script: &str) -> String {
    let code = |code: &str| code.replace("REQUEST", complete::REQUEST);
    match shell {
        Shell::Bash => script.replacen(FUNCTION, &(FUNCTION.to_owned() + &code(BASH_NAMES)), 1),
        Shell::Zsh => script.replacen(FUNCTION, &(FUNCTION.to_owned() + &code(ZSH_NAMES)), 1),
        Shell::Fish => script.to_owned() + &code(FISH_NAMES),
        _ => script.to_owned(),
    }
}

/// Print the manual page, or write the pages of all commands to a directory
#[derive(Args)]
pub(crate) struct Man {
    /// Directory for one page per command
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Man {
    pub(crate) fn run(self, root: Command, out: &mut Out) -> Result {
        let Some(dir) = self.dir else {
            let mut page = Vec::new();
            clap_mangen::Man::new(root)
                .render(&mut page)
                .map_err(|e| Fail::io("render the page", &e))?;
            return out.bytes(&page);
        };
        let doing = format!("write into {}", dir.display());
        fs::create_dir_all(&dir).map_err(|e| Fail::io(&doing, &e))?;
        clap_mangen::generate_to(root, &dir).map_err(|e| Fail::io(&doing, &e))?;
        out.note(format!("wrote the pages into {}", dir.display()));
        Ok(())
    }
}
