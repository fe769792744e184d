//! Options that many commands share, and which command takes which of them.

use crate::{
    fail::{Fail, Result},
    out::OutputFormat,
};
use clap::{Arg, ArgMatches, Args, Command, builder::Resettable};
use std::{path::PathBuf, str::FromStr};

/// Address of a local server that was started without settings.
const SERVER: &str = "127.0.0.1:7400";

/// Options that may appear before or after the name of a command. Each command accepts and shows
/// those it uses: see [`TAKES`].
#[derive(Args, Clone)]
#[command(next_help_heading = "Common options")]
pub(crate) struct Global {
    /// Address of any node; separate several with commas
    #[arg(
        long,
        short = 's',
        global = true,
        env = "MILLPOND_SERVER",
        hide_env = true,
        default_value = SERVER,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = parse_server
    )]
    pub(crate) server: Vec<String>,
    /// Profile with the connection options [default: the current one]
    #[arg(long, global = true, env = "MILLPOND_PROFILE", hide_env = true, value_name = "PROFILE")]
    pub(crate) profile: Option<String>,
    /// Connect with TLS; authority of the servers, PEM
    #[arg(long, global = true, env = "MILLPOND_TLS_CA", hide_env = true, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Client certificate and its key, PEM
    #[arg(
        long,
        global = true,
        env = "MILLPOND_TLS_IDENTITY",
        hide_env = true,
        value_name = "CERT,KEY"
    )]
    pub(crate) tls_identity: Option<Identity>,
    /// Log in as this user [password: MILLPOND_PASSWORD, or a prompt]
    #[arg(
        long,
        short = 'u',
        global = true,
        env = "MILLPOND_USERNAME",
        hide_env = true,
        value_name = "NAME"
    )]
    pub(crate) username: Option<String>,
    /// File with the password of --username
    #[arg(
        long,
        global = true,
        env = "MILLPOND_PASSWORD_FILE",
        hide_env = true,
        value_name = "FILE"
    )]
    pub(crate) login_password_file: Option<PathBuf>,
    /// Client id, for quotas and metrics
    #[arg(
        long,
        global = true,
        env = "MILLPOND_CLIENT_ID",
        hide_env = true,
        default_value = "millpond-cli",
        value_name = "NAME"
    )]
    pub(crate) client_id: String,
    /// Print results and errors as JSON, one value per line
    #[arg(long, global = true)]
    json: bool,
    /// table, json, or a template such as 'template={{topic}}'
    #[arg(long, short = 'o', global = true, value_name = "FORMAT", conflicts_with = "json")]
    output_format: Option<OutputFormat>,
    /// Print no progress and no summary
    #[arg(long, short = 'q', global = true)]
    pub(crate) quiet: bool,
}

impl Global {
    /// Returns the format that `--output-format` or `--json` selects.
    pub(crate) fn format(&self) -> OutputFormat {
        let default = if self.json { OutputFormat::Json } else { OutputFormat::Table };
        self.output_format.clone().unwrap_or(default)
    }

    /// Returns the same options for other servers.
    pub(crate) fn at(&self, servers: Vec<String>) -> Self {
        let mut other = self.clone();
        other.server = servers;
        other
    }

    /// Checks the options that need another one. Clap cannot, since a profile may supply it.
    pub(crate) fn check(&self) -> Result {
        let (given, needed) = if self.tls_identity.is_some() && self.tls_ca.is_none() {
            ("--tls-identity", "--tls-ca")
        } else if self.login_password_file.is_some() && self.username.is_none() {
            ("--login-password-file", "--username")
        } else {
            return Ok(());
        };
        Err(Fail::usage(format!("{given} requires {needed}"), format!("give {needed} too")))
    }
}

/// A certificate and its key.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl FromStr for Identity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (cert, key) = text
            .split_once(',')
            .ok_or("give two files with a comma between, such as node.pem,node.key.pem")?;
        Ok(Self { cert: cert.into(), key: key.into() })
    }
}

/// The options of a command that only prints results.
const PRINTS: &[&str] = &["json", "output_format"];

/// Commands that accept only some of the shared options. Subcommands without their own row use
/// their parent's; commands without any row accept all options.
const TAKES: &[(&str, &[&str])] = &[
    ("serve", PRINTS),
    ("init", PRINTS),
    ("dev-cluster", PRINTS),
    ("topic settings", PRINTS),
    ("node recover", PRINTS),
    ("certificate", PRINTS),
    ("doctor", PRINTS),
    ("inspect", PRINTS),
    ("profile", PRINTS),
    (
        "profile create",
        &[
            "server",
            "tls_ca",
            "tls_identity",
            "username",
            "login_password_file",
            "json",
            "output_format",
        ],
    ),
    ("completions", &[]),
    ("man", &["quiet"]),
    ("demo", &["json", "quiet"]),
    ("bench", &["server", "json", "quiet"]),
];

/// Whether a command, given by its path such as `topic create`, takes an option.
fn takes(path: &str, option: &str) -> bool {
    let rows = TAKES.iter().filter(|(command, _)| {
        path == *command || path.strip_prefix(command).is_some_and(|rest| rest.starts_with(' '))
    });
    rows.max_by_key(|(command, _)| command.len())
        .is_none_or(|(_, options)| options.contains(&option))
}

/// Whether the command that was parsed takes an option.
pub(crate) fn is_taken(matches: &ArgMatches, option: &str) -> bool {
    let commands = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    takes(&Vec::from_iter(commands.map(|(name, _)| name)).join(" "), option)
}

/// Gives each subcommand the shared options that it takes, so that its help shows no others.
pub(crate) fn distribute(command: Command) -> Command {
    let shared: Vec<Arg> =
        command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    add_to_subcommands(command, "", &shared)
}

fn add_to_subcommands(mut command: Command, path: &str, shared: &[Arg]) -> Command {
    let names: Vec<String> = command.get_subcommands().map(|c| c.get_name().to_owned()).collect();
    for name in names {
        let path = if path.is_empty() { name.clone() } else { format!("{path} {name}") };
        command = command.mut_subcommand(name, |subcommand| {
            let has_subcommands = subcommand.has_subcommands();
            // A command keeps its own short options, such as `-o` for a file.
            let shorts = |arg: &Arg| {
                arg.get_all_short_aliases().into_iter().flatten().chain(arg.get_short())
            };
            let own: Vec<char> = subcommand.get_arguments().flat_map(shorts).collect();
            let without_own = |arg: Arg| match arg.get_short() {
                Some(short) if own.contains(&short) => arg.short(None),
                _ => arg,
            };
            let given = shared.iter().map(|arg| match arg.get_id().as_str() {
                // The subcommands show them.
                _ if has_subcommands => arg.clone().hide(true),
                option if takes(&path, option) => arg.clone(),
                // Errors are printed as JSON by every command.
                "json" | "quiet" => arg.clone().hide(true),
                _ => refused(arg),
            });
            add_to_subcommands(subcommand.args(given.map(without_own)), &path, shared)
        });
    }
    command
}

/// Refuses a connection string in place of an address.
fn parse_server(text: &str) -> Result<String, &'static str> {
    if text.contains("://") {
        Err("give HOST:PORT, not a connection string")
    } else {
        Ok(text.into())
    }
}

/// Returns a hidden version of an option that always fails to parse. Silently ignoring an unused
/// option would suggest that it works.
fn refused(option: &Arg) -> Arg {
    let message = match option.get_id().as_str() {
        "output_format" => "this command has no output formats",
        "profile" => "this command does not use profiles",
        _ => "this command does not connect to a server",
    };
    let unset = option.clone().hide(true).env(Resettable::Reset).default_value(Resettable::Reset);
    unset.value_parser(move |_: &str| Err::<String, _>(message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::command;

    #[test]
    fn every_row_names_a_command_and_options_that_exist() {
        let root = command();
        for (path, options) in TAKES {
            let found =
                path.split(' ').try_fold(&root, |command, name| command.find_subcommand(name));
            assert!(found.is_some(), "there is no command `{path}`");
            for option in *options {
                assert!(
                    root.get_arguments().any(|arg| arg.get_id() == option),
                    "there is no option `{option}`"
                );
            }
        }
    }

    #[test]
    fn shared_options_are_accepted_on_both_sides_of_the_command() {
        for line in [
            &["millpond", "-s", "a:1", "topic", "list"][..],
            &["millpond", "topic", "-s", "a:1", "list"],
            &["millpond", "topic", "list", "-s", "a:1"],
        ] {
            let matches = command().try_get_matches_from(line).expect("valid");
            let server: Vec<&String> =
                matches.get_many("server").expect("it has a default").collect();
            assert_eq!(server, ["a:1"], "{line:?}");
        }
    }

    #[test]
    fn command_refuses_a_shared_option_that_it_does_not_use() {
        let refused = command()
            .try_get_matches_from(["millpond", "serve", "--server", "a:1"])
            .expect_err("serve does not connect");
        assert!(refused.to_string().contains("does not connect"), "{refused}");
    }
}
