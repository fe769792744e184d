//! `millpond user`: manages users. SCRAM credentials are derived locally; the password is never
//! sent.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    password,
    remote::Remote,
};
use clap::{Args, Subcommand, ValueEnum};
use millpond_metadata::security::{
    Credential, ITERATIONS_DEFAULT, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, normalize_password,
};
use millpond_wire::messages::{AlterUser, UserCredential, UserInfo};
use serde_json::json;
use std::{num::NonZeroU32, path::PathBuf};

/// Valid values of `--iterations`.
const ITERATIONS: std::ops::RangeInclusive<i64> = ITERATIONS_MIN as i64..=ITERATIONS_MAX as i64;

/// Create, delete and list users that log in with a password
#[derive(Subcommand)]
pub(crate) enum User {
    Create(Create),
    Delete(Delete),
    List(List),
}

/// Create a user, or change the password of one
#[derive(Args)]
#[command(after_help = "\
The password is the first line of --password-file or of standard input; a
terminal prompts for it. The server receives SCRAM keys that are derived from
the password, not the password.

A new user has no rights until it gets a role or an ACL, or the server names it
with --super-user.")]
pub(crate) struct Create {
    /// User name
    name: String,
    /// File with the password; `-` is standard input
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// SASL mechanism; repeat the option for several [default: all]
    #[arg(long, value_name = "MECHANISM")]
    mechanism: Vec<MechanismArg>,
    /// Iterations of the key derivation; more make guessing slower
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = ITERATIONS_DEFAULT,
        value_parser = clap::value_parser!(u32).range(ITERATIONS)
    )]
    iterations: u32,
}

/// Delete a user
#[derive(Args)]
pub(crate) struct Delete {
    /// User name
    name: String,
}

/// List all users
#[derive(Args)]
pub(crate) struct List {}

/// A mechanism, as it is written on the command line.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MechanismArg {
    #[value(name = "scram-sha-256")]
    ScramSha256,
    #[value(name = "scram-sha-512")]
    ScramSha512,
}

impl MechanismArg {
    fn mechanism(self) -> Mechanism {
        match self {
            Self::ScramSha256 => Mechanism::ScramSha256,
            Self::ScramSha512 => Mechanism::ScramSha512,
        }
    }
}

impl User {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        match self {
            Self::Create(args) => args.run(global, out).await,
            Self::Delete(args) => args.run(global, out).await,
            Self::List(_) => list(&Remote::connect(global).await?, out).await,
        }
    }
}

impl Create {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        let password =
            password::read(self.password_file.as_deref(), "--password-file", "Password: ")?;
        let iterations = NonZeroU32::new(self.iterations).ok_or_else(|| {
            Fail::usage("the iteration count is zero", "give a positive --iterations")
        })?;
        let mut mechanisms: Vec<Mechanism> =
            self.mechanism.into_iter().map(MechanismArg::mechanism).collect();
        if mechanisms.is_empty() {
            mechanisms = Mechanism::ALL.to_vec();
        }
        mechanisms.sort_unstable();
        mechanisms.dedup();
        let normalized = normalize_password(&password);
        if normalized.is_some() && mechanisms.contains(&Mechanism::ScramSha256) {
            out.note(
                "SCRAM-SHA-256 uses the normalized password (SASLprep), as MongoDB clients do; \
                 with this password, Kafka clients must use SCRAM-SHA-512",
            );
        }
        let keep = mechanisms.iter().map(|mechanism| {
            let normalized = normalized.as_ref().filter(|_| *mechanism == Mechanism::ScramSha256);
            let Credential { salt, iterations, stored_key, server_key } =
                Credential::of_password(*mechanism, normalized.unwrap_or(&password), iterations);
            UserCredential {
                mechanism: mechanism.number() as u32,
                iterations,
                salt,
                stored_key,
                server_key,
            }
        });
        let user =
            AlterUser { name: self.name.clone(), keep: keep.collect(), ..AlterUser::default() };
        Remote::connect(global).await?.alter_user(user).await?;
        let names: Vec<&str> = mechanisms.iter().map(|mechanism| mechanism.name()).collect();
        let text = format!("{} may log in by {}", self.name, names.join(" and "));
        out.either(&json!({ "user": self.name, "mechanisms": names }), text)
    }
}

impl Delete {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let existing = remote.list_users().await?.into_iter().find(|user| user.name == self.name);
        let Some(user) = existing else {
            return Err(Fail::new(
                format!("there is no user {}", self.name),
                "list the users (millpond user list)",
            ));
        };
        let forget = user.credentials.iter().map(|stored| stored.mechanism).collect();
        remote.alter_user(AlterUser { name: user.name, forget, ..AlterUser::default() }).await?;
        out.either(
            &json!({ "user": self.name, "deleted": true }),
            format!("{} is deleted", self.name),
        )
    }
}

async fn list(remote: &Remote, out: &mut Out) -> Result {
    let users = remote.list_users().await?;
    let mechanism = |stored: &UserCredential| {
        let known = i8::try_from(stored.mechanism).ok().and_then(Mechanism::of_number);
        known.map_or_else(
            || format!("mechanism {}", stored.mechanism),
            |mechanism| mechanism.name().to_owned(),
        )
    };
    if out.json {
        let credential = |stored: &UserCredential| {
            json!({
                "mechanism": mechanism(stored),
                "iterations": stored.iterations,
            })
        };
        let value = |user: &UserInfo| {
            json!({
                "user": user.name,
                "credentials": user.credentials.iter().map(credential).collect::<Vec<_>>(),
            })
        };
        return users.iter().try_for_each(|user| out.value(&value(user)));
    }
    if users.is_empty() {
        out.note("there are no users; create one with `millpond user create NAME`");
        return Ok(());
    }
    let describe = |stored: &UserCredential| {
        format!("{} ({} iterations)", mechanism(stored), stored.iterations)
    };
    let row = |user: &UserInfo| {
        vec![
            user.name.clone(),
            user.credentials.iter().map(describe).collect::<Vec<_>>().join(", "),
        ]
    };
    let rows: Vec<Vec<String>> = users.iter().map(row).collect();
    out.table(&["USER", "MECHANISMS"], &rows)
}
