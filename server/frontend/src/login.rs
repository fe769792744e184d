//! SASL authentication for all protocols: SCRAM, or PLAIN on encrypted connections.
//!
//! ```text
//!   Initial ──choose──▶ Chosen ──advance──▶ Challenged ──advance──▶ Done     Refused is final
//! ```
//!
//! With `--authenticate`, no other request is served before authentication completes.

use crate::{
    Frontend,
    conn::Conn,
    sasl::{Login, SaslMechanism},
};
use millpond_metadata::security::{
    self, Credential, FakeCredentials, Mechanism, Scram, ScramError,
};
use millpond_runtime::Rt;
use std::collections::BTreeMap;

/// Error of an authentication step.
#[derive(Debug)]
pub(crate) enum LoginError {
    /// No mechanism was chosen, or the exchange has already ended.
    IllegalState,
    /// The credentials are wrong or the message is malformed.
    Refused(ScramError),
}

impl From<ScramError> for LoginError {
    fn from(refused: ScramError) -> Self {
        Self::Refused(refused)
    }
}

/// Selects the mechanism. Returns false if it is not available.
pub(crate) fn choose(conn: &Conn, name: &str) -> bool {
    let chosen = SaslMechanism::all(conn.transport_security.get()).find(|way| way.name() == name);
    chosen.map(|way| start(conn, way)).is_some()
}

/// Begins an exchange, unless one has failed.
pub(crate) fn start(conn: &Conn, way: SaslMechanism) {
    if !matches!(&*conn.login.borrow(), Login::Refused) {
        conn.login.replace(Login::Chosen(way));
    }
}

/// Processes one authentication message and returns the server's response. `database` is
/// MongoDB's `authSource`.
pub(crate) async fn advance(
    frontend: &Frontend,
    conn: &Conn,
    database: Option<&str>,
    message: &[u8],
) -> Result<Vec<u8>, LoginError> {
    let step = match conn.login.replace(Login::Refused) {
        Login::Chosen(SaslMechanism::Scram(mechanism)) => {
            begin(frontend, mechanism, database, message)
        }
        Login::Challenged(scram) => {
            scram.finish(message).map(|(user, response)| Step::Authenticated(user, response))
        }
        Login::Chosen(SaslMechanism::Plain) => {
            plain(frontend, message).await.map(|user| Step::Authenticated(user, Vec::new()))
        }
        Login::Initial | Login::Refused | Login::Done => return Err(LoginError::IllegalState),
    };
    match step {
        Ok(Step::Challenge(scram, response)) => {
            conn.login.replace(Login::Challenged(scram));
            Ok(response)
        }
        Ok(Step::Authenticated(user, response)) => {
            tracing::debug!(peer = %conn.peer, user, "client authenticated");
            conn.set_user(&user);
            Ok(response)
        }
        Err(refused) => {
            frontend.core.counters.borrow_mut().logins_refused += 1;
            tracing::info!(
                peer = %conn.peer, client = &*conn.client(), %refused,
                "client authentication failed"
            );
            Err(refused.into())
        }
    }
}

/// Result of one successful step.
enum Step {
    /// The exchange continues with this challenge.
    Challenge(Box<Scram>, Vec<u8>),
    /// The user is authenticated; holds the user name and the server's final message.
    Authenticated(String, Vec<u8>),
}

fn begin(
    frontend: &Frontend,
    mechanism: Mechanism,
    database: Option<&str>,
    message: &[u8],
) -> Result<Step, ScramError> {
    let catalog = frontend.core.catalog.borrow();
    let mut stored = String::new();
    let find = |user: &str| {
        // A user that another protocol has created belongs to no database.
        let is_global = || catalog.account(user).is_some_and(|it| it.id.is_none());
        stored = match database {
            Some(database) => {
                catalog.user_in(database, user).or_else(|| is_global().then(|| user.into()))?
            }
            None => user.into(),
        };
        catalog.credential(&stored, mechanism).cloned()
    };
    let (scram, response) = Scram::begin(
        mechanism,
        message,
        &security::nonce(),
        &fake_credentials(frontend, mechanism),
        find,
    )?;
    Ok(Step::Challenge(Box::new(scram.with_user(stored)), response))
}

/// Returns the source of fake credentials for unknown users.
fn fake_credentials(frontend: &Frontend, mechanism: Mechanism) -> FakeCredentials {
    let catalog = frontend.core.catalog.borrow();
    catalog.fake_credentials(mechanism, &frontend.core.config.fake_credentials)
}

/// Checks a PLAIN password (RFC 4616), taking equally long for unknown users.
async fn plain(frontend: &Frontend, message: &[u8]) -> Result<String, ScramError> {
    let text =
        std::str::from_utf8(message).map_err(|_| ScramError::Malformed("it is not UTF-8"))?;
    let mut parts = text.split('\0');
    let (Some(acts_for), Some(user), Some(password), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(ScramError::Malformed("expected three fields separated by zero bytes"));
    };
    if !acts_for.is_empty() && acts_for != user {
        return Err(ScramError::OtherUser);
    }
    if user.is_empty()
        || user.len() > security::USER_BYTES_MAX
        || password.len() > security::PASSWORD_BYTES_MAX
    {
        return Err(ScramError::InvalidCredentials);
    }
    let (mechanism, credential, known) = credential_or_fake(frontend, user);
    let password = password.to_owned();
    let check = move || security::check_password(&credential, mechanism, password.as_bytes());
    // Treat a panic in the job as a wrong password.
    let right = frontend.core.rt.offload("check a password", check).await.unwrap_or(false);
    if right && known { Ok(user.to_owned()) } else { Err(ScramError::InvalidCredentials) }
}

/// Returns a user's mechanism and credential, or fake ones, and whether the user exists.
fn credential_or_fake(frontend: &Frontend, user: &str) -> (Mechanism, Credential, bool) {
    let catalog = frontend.core.catalog.borrow();
    let found = Mechanism::ALL.into_iter().find_map(|mechanism| {
        Some((mechanism, catalog.credential(user, mechanism)?.clone(), true))
    });
    found.unwrap_or_else(|| {
        // Use the mechanism of a real user, so that timing does not reveal whether this one exists.
        let preferred = |kept: &BTreeMap<Mechanism, Credential>| {
            Mechanism::ALL.into_iter().find(|mechanism| kept.contains_key(mechanism))
        };
        let mechanisms: Vec<Mechanism> =
            catalog.users().filter_map(|(_, kept)| preferred(kept)).collect();
        let fakes = fake_credentials(frontend, Mechanism::ScramSha512);
        let pick =
            fakes.keyed_hash(&format!("mechanism {user}")) as usize % mechanisms.len().max(1);
        let mechanism = mechanisms.get(pick).copied().unwrap_or(Mechanism::ScramSha512);
        (mechanism, fake_credentials(frontend, mechanism).credential(mechanism, user), false)
    })
}
