//! Completion of the names of topics, groups, collections and profiles.
//!
//! The scripts of `millpond completions` run `millpond __complete LINE [WORD]`. `LINE` is the
//! command line up to the cursor, and `WORD` is the end of it that bash replaces. If a name belongs
//! at the cursor, the command prints the candidates and succeeds. Otherwise it fails, and the script
//! completes commands and options by itself. It never prints an error and never prompts.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    profile,
    remote::Remote,
    text::printable_name,
};
use clap::{Arg, Command, FromArgMatches};
use std::{collections::BTreeSet, env, path::Path, time::Duration};

/// The first argument of a request. It is no subcommand, because the scripts would offer it.
pub(crate) const REQUEST: &str = "__complete";
/// How long the server has to respond, including the login.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of candidates. Further ones are omitted.
const CANDIDATES_MAX: usize = 10_000;

/// A kind of name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Topic,
    Group,
    Collection,
    Profile,
}

impl Kind {
    /// Returns the kind of name that an argument takes, by its placeholder in the help.
    fn of(arg: &Arg) -> Option<Self> {
        match arg.get_value_names()?.first()?.as_str() {
            "TOPIC" | "TOPIC[:N,N]" => Some(Self::Topic),
            "GROUP" => Some(Self::Group),
            "NAMESPACE" | "COLLECTION" => Some(Self::Collection),
            "PROFILE" => Some(Self::Profile),
            _ => None,
        }
    }
}

/// A name that is being typed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request {
    kind: Kind,
    prefix: String,
    /// The common options before the cursor, as `--name=value`.
    options: Vec<String>,
}

impl Request {
    /// Returns the request at the end of `line`, or `None` if no name belongs there.
    pub(crate) fn parse(mut root: Command, line: &str) -> Option<Self> {
        root.build();
        // The added character keeps an empty last word.
        let mut words = shlex::split(&format!("{line}_"))?;
        let mut last = words.pop()?;
        last.pop();
        let (mut command, mut positionals, mut options) = (&root, 0, Vec::new());
        let mut awaiting_value = None;
        for word in words.iter().skip(1) {
            let given = awaiting_value.take().map(|arg| (arg, Some(word.as_str())));
            match given.or_else(|| option(command, word)) {
                Some((arg, None)) => awaiting_value = Some(arg),
                Some((arg, Some(value))) if arg.is_global_set() => {
                    options.push(format!("--{}={}", arg.get_long()?, expand_home(value)));
                }
                Some(_) => {}
                None if word.starts_with('-') => {}
                None => match command.find_subcommand(word) {
                    Some(subcommand) => command = subcommand,
                    None => positionals += 1,
                },
            }
        }
        let (arg, prefix) = match awaiting_value {
            Some(arg) => (arg, last.as_str()),
            None if last.starts_with('-') => {
                let (arg, value) = option(command, &last).filter(|_| last.contains('='))?;
                (arg, value?)
            }
            None => (positional(command, positionals)?, last.as_str()),
        };
        Some(Self { kind: Kind::of(arg)?, prefix: prefix.to_owned(), options })
    }

    /// Prints the candidates; none if they cannot be listed in time. If the shell replaces only
    /// `word`, the part of each name before it is omitted.
    pub(crate) async fn run(self, root: Command, word: Option<String>, out: &mut Out) -> Result {
        let Ok(Ok(names)) = tokio::time::timeout(TIMEOUT, self.names(root)).await else {
            return Ok(());
        };
        let kept = word.and_then(|word| self.prefix.strip_suffix(&word)).map_or(0, str::len);
        let fits = |name: &&String| {
            !name.is_empty() && name.starts_with(&self.prefix) && printable_name(name) == **name
        };
        for name in names.iter().filter(fits).take(CANDIDATES_MAX) {
            out.line(&name[kept..])?;
        }
        out.flush()
    }

    async fn names(&self, root: Command) -> Result<BTreeSet<String>> {
        if self.kind == Kind::Profile {
            return Ok(profile::names()?.into_iter().collect());
        }
        let remote = Remote::connect(&self.global(root)?).await?;
        if self.kind == Kind::Group {
            return Ok(remote.list_groups().await?.into_iter().map(|it| it.group).collect());
        }
        let topics = remote.client.admin().placement(false).await?.topics.into_iter();
        Ok(topics
            .map(|it| if self.kind == Kind::Topic { it.name } else { it.collection })
            .collect())
    }

    /// Returns the options that the command would connect with. Fails if it would prompt.
    fn global(&self, root: Command) -> Result<Global> {
        let invalid = |e: clap::Error| Fail::usage(e.to_string(), "");
        // Any command that connects would do.
        let line = ["millpond", "top"].into_iter().chain(self.options.iter().map(String::as_str));
        let matches = root.try_get_matches_from(line).map_err(invalid)?;
        let mut global = Global::from_arg_matches(&matches).map_err(invalid)?;
        profile::apply(&mut global, &matches)?;
        let has_password = match &global.login_password_file {
            Some(file) => file != Path::new("-") && file.is_file(),
            None => env::var("MILLPOND_PASSWORD").is_ok(),
        };
        if global.username.is_some() && !has_password {
            return Err(Fail::usage("no password given", ""));
        }
        Ok(global)
    }
}

/// Returns the option that `word` names, if it takes a value, and the value if `word` contains it.
fn option<'a>(command: &'a Command, word: &'a str) -> Option<(&'a Arg, Option<&'a str>)> {
    let mut options = command.get_arguments().filter(|arg| arg.get_action().takes_values());
    if let Some(long) = word.strip_prefix("--") {
        let (name, value) = long.split_once('=').map_or((long, None), |(n, v)| (n, Some(v)));
        return Some((options.find(|arg| arg.get_long() == Some(name))?, value));
    }
    let mut letters = word.strip_prefix('-')?.chars();
    let short = letters.next()?;
    let value = Some(letters.as_str()).filter(|value| !value.is_empty());
    let value = value.map(|value| value.strip_prefix('=').unwrap_or(value));
    Some((options.find(|arg| arg.get_short() == Some(short))?, value))
}

/// Returns the argument that takes the positional value with this index.
fn positional(command: &Command, index: usize) -> Option<&Arg> {
    let repeats = |arg: &&Arg| arg.get_num_args().is_some_and(|count| count.max_values() > 1);
    let last = || command.get_positionals().last().filter(repeats);
    command.get_positionals().nth(index).or_else(last)
}

/// Expands `~/`, as the shell will when it runs the command.
fn expand_home(value: &str) -> String {
    match (value.strip_prefix("~/"), env::var("HOME")) {
        (Some(rest), Ok(home)) => format!("{home}/{rest}"),
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<Request> {
        Request::parse(crate::tests::command(), &format!("millpond {line}"))
    }

    #[test]
    fn kind_of_name_follows_from_the_position() {
        for (line, kind) in [
            ("consume a ", Some(Kind::Topic)),
            ("consume --from-beginning -n 5 a", Some(Kind::Topic)),
            ("consume a --group=b", Some(Kind::Group)),
            ("group reset ", Some(Kind::Group)),
            ("group reset 'a b' ", Some(Kind::Topic)),
            ("export -o file ", Some(Kind::Collection)),
            ("--profile ", Some(Kind::Profile)),
            ("profile use ", Some(Kind::Profile)),
            ("produce a ", None),
            ("consume --fr", None),
            ("topic create ", None),
            ("topic ", None),
        ] {
            assert_eq!(parse(line).map(|request| request.kind), kind, "{line}");
        }
    }

    #[test]
    fn common_options_are_collected() {
        let request = parse("-sa:1 topic --profile=p describe -u ada ev").expect("a topic");
        assert_eq!(request.options, ["--server=a:1", "--profile=p", "--username=ada"]);
        assert_eq!(request.prefix, "ev");
    }
}
