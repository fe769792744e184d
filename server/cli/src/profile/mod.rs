//! `millpond profile`: named connection options, and how they complete the command line.

mod file;

use crate::{
    fail::{Fail, Result},
    global::{self, Global, Identity},
    out::Out,
};
use clap::{ArgMatches, Args, Subcommand, parser::ValueSource};
use file::{Connection, Profiles};
use serde_json::{Value, json};
use std::path::{self, Path, PathBuf};

/// Maximum length of the name of a profile.
const NAME_BYTES_MAX: usize = 64;

/// Save the connection options of clusters, and switch between them
#[derive(Subcommand)]
pub(crate) enum Profile {
    Create(Create),
    /// List the profiles
    List,
    /// Make a profile the current one
    Use(Named),
    /// Show the options of a profile
    Show {
        /// Profile [default: the current one]
        #[arg(value_name = "PROFILE")]
        name: Option<String>,
    },
    /// Delete a profile
    Delete(Named),
}

/// Save the given connection options as a profile, and make it the current one
#[derive(Args)]
#[command(after_help = "\
Profiles are stored in millpond/profiles.toml in the configuration directory,
usually ~/.config. A profile may name a password file, but holds no password.

Examples:
  millpond profile create local
  millpond profile create prod -s node1:7400,node2:7400 --tls-ca ca.pem -u ada")]
pub(crate) struct Create {
    /// Name: 1 to 64 characters of a-z, A-Z, 0-9, `.`, `_` and `-`
    #[arg(value_parser = parse_name)]
    name: String,
    /// Replace the profile if it exists
    #[arg(long)]
    replace: bool,
}

#[derive(Args)]
pub(crate) struct Named {
    /// Profile
    #[arg(value_name = "PROFILE")]
    name: String,
}

fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        Ok(name.to_owned())
    } else {
        Err("give 1 to 64 characters of a-z, A-Z, 0-9, `.`, `_` and `-`")
    }
}

impl Profile {
    pub(crate) fn run(self, global: &Global, out: &mut Out) -> Result {
        let mut all = Profiles::load()?;
        match self {
            Self::Create(Create { name, replace }) => {
                if all.profiles.insert(name.clone(), connection_of(global)?).is_some() && !replace {
                    let advice = "give --replace, or choose another name";
                    return Err(Fail::new(format!("the profile {name} exists"), advice));
                }
                make_current(all, &name, out)
            }
            Self::List => list(&all, out),
            Self::Use(Named { name }) => make_current(all, &name, out),
            Self::Show { name } => {
                let name = name.or(all.current.clone()).ok_or_else(|| {
                    Fail::new("there is no current profile", "see `millpond profile list`")
                })?;
                show(&all, &name, out)
            }
            Self::Delete(Named { name }) => {
                all.get(&name)?;
                all.profiles.remove(&name);
                all.current.take_if(|current| *current == name);
                all.save()?;
                let json = json!({ "name": name, "deleted": true });
                out.either(&json, format!("deleted the profile {name}"))
            }
        }
    }
}

/// Returns the given options with absolute paths, so that they work in any directory.
fn connection_of(global: &Global) -> Result<Connection> {
    if global.login_password_file.as_deref() == Some(Path::new("-")) {
        return Err(Fail::usage("a profile cannot name standard input", "give a password file"));
    }
    let absolute = |file: Option<&PathBuf>| {
        file.map(path::absolute).transpose().map_err(|e| Fail::io("resolve a path", &e))
    };
    let identity = global.tls_identity.as_ref();
    Ok(Connection {
        server: global.server.clone(),
        tls_ca: absolute(global.tls_ca.as_ref())?,
        tls_cert: absolute(identity.map(|identity| &identity.cert))?,
        tls_key: absolute(identity.map(|identity| &identity.key))?,
        username: global.username.clone(),
        password_file: absolute(global.login_password_file.as_ref())?,
    })
}

fn make_current(mut all: Profiles, name: &str, out: &mut Out) -> Result {
    all.current = Some(name.to_owned());
    let json = to_json(&all, name)?;
    all.save()?;
    out.either(&json, format!("the current profile is {name}"))
}

fn to_json(all: &Profiles, name: &str) -> Result<Value> {
    let saved = all.get(name)?;
    let text = |file: &Option<PathBuf>| file.as_ref().map(|file| file.display().to_string());
    Ok(json!({
        "name": name,
        "current": all.current.as_deref() == Some(name),
        "server": saved.server.join(","),
        "tls_ca": text(&saved.tls_ca),
        "tls_cert": text(&saved.tls_cert),
        "tls_key": text(&saved.tls_key),
        "username": saved.username,
        "password_file": text(&saved.password_file),
    }))
}

fn list(all: &Profiles, out: &mut Out) -> Result {
    if out.json {
        return all.profiles.keys().try_for_each(|name| out.value(&to_json(all, name)?));
    }
    if all.profiles.is_empty() {
        out.note("there are no profiles; create one with `millpond profile create NAME`");
        return Ok(());
    }
    let row = |(name, saved): (&String, &Connection)| {
        vec![
            if all.current.as_ref() == Some(name) { "*" } else { "" }.to_owned(),
            name.clone(),
            saved.server.join(","),
            if saved.tls_ca.is_some() { "yes" } else { "no" }.to_owned(),
            saved.username.clone().unwrap_or_default(),
        ]
    };
    let rows = Vec::from_iter(all.profiles.iter().map(row));
    out.table(&["CURRENT", "PROFILE", "SERVER", "TLS", "USER"], &rows)
}

fn show(all: &Profiles, name: &str, out: &mut Out) -> Result {
    let json = to_json(all, name)?;
    let fields = json.as_object().into_iter().flatten();
    let lines = fields.filter_map(|(field, value)| Some(format!("{field:15}{}", value.as_str()?)));
    out.either(&json, Vec::from_iter(lines).join("\n"))
}

/// Returns the names of all profiles.
pub(crate) fn names() -> Result<Vec<String>> {
    Ok(Profiles::load()?.profiles.into_keys().collect())
}

/// Fills in the options that neither the command line nor the environment has set.
///
/// If a server is given without `--profile`, the file is not read: the current profile describes
/// another cluster, and its credentials must not be sent to this one.
pub(crate) fn apply(global: &mut Global, matches: &ArgMatches) -> Result {
    let has_server = matches.value_source("server") != Some(ValueSource::DefaultValue);
    let chosen = global.profile.clone().filter(|name| !name.is_empty());
    if !global::is_taken(matches, "profile") || (has_server && chosen.is_none()) {
        return Ok(());
    }
    let all = Profiles::load()?;
    let Some(name) = chosen.or(all.current.clone()) else { return Ok(()) };
    let saved = all.get(&name)?.clone();
    if !has_server && !saved.server.is_empty() {
        global.server = saved.server;
    }
    let identity = saved.tls_cert.zip(saved.tls_key).map(|(cert, key)| Identity { cert, key });
    global.tls_identity = global.tls_identity.take().or(identity);
    global.tls_ca = global.tls_ca.take().or(saved.tls_ca);
    global.username = global.username.take().or(saved.username.clone());
    // The saved password belongs to the saved user.
    if global.username == saved.username && std::env::var_os("MILLPOND_PASSWORD").is_none() {
        global.login_password_file = global.login_password_file.take().or(saved.password_file);
    }
    Ok(())
}
