//! The session of one attempt of a transaction, whose commands all go to one server.

use super::reply::Reply;
use crate::{
    client::Client,
    error::{Error, Result, command_code},
    pool::Session,
};
use bson::{RawDocumentBuf, raw::cstr, rawdoc};
use std::{fmt, sync::Arc};
use tokio::sync::{Mutex, MutexGuard};

/// Why an attempt cannot commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Another attempt may succeed.
    Transient,
    Final,
}

/// What the commands of an attempt share.
pub(super) struct Pinned {
    client: Client,
    state: Mutex<State>,
}

/// The state of an attempt. One command has it at a time.
pub(super) struct State {
    pub(super) session: Session,
    /// The server, and its position in the client's list.
    pub(super) endpoint: (usize, Arc<str>),
    pub(super) has_started: bool,
    /// Whether the commit or the abort was sent.
    pub(super) has_ended: bool,
    pub(super) failure: Option<Failure>,
    /// With this, any server finds the outcome of the commit.
    recovery_token: Option<RawDocumentBuf>,
}

impl Pinned {
    pub(super) fn new(client: &Client) -> Self {
        let mut session = client.pool().take();
        session.txn_number += 1;
        let state = State {
            session,
            endpoint: client.any_endpoint(),
            has_started: false,
            has_ended: false,
            failure: None,
            recovery_token: None,
        };
        Self { client: client.clone(), state: Mutex::new(state) }
    }

    pub(super) async fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().await
    }

    pub(super) async fn failure(&self) -> Option<Failure> {
        self.lock().await.failure
    }
}

impl Drop for Pinned {
    /// The next use of the session aborts a transaction that was cancelled.
    fn drop(&mut self) {
        self.client.pool().put(std::mem::take(&mut self.state.get_mut().session));
    }
}

impl fmt::Debug for Pinned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pinned").finish_non_exhaustive()
    }
}

impl State {
    /// Makes a command part of the transaction, which sees all that has committed by `after`.
    pub(super) fn enrol(&mut self, command: &mut RawDocumentBuf, after: Option<bson::Timestamp>) {
        self.session.identify(command);
        command.append(cstr!("autocommit"), false);
        if !std::mem::replace(&mut self.has_started, true) {
            command.append(cstr!("startTransaction"), true);
            if let Some(time) = after {
                command.append(cstr!("readConcern"), rawdoc! {"afterClusterTime": time});
            }
        }
        if let Some(token) = self.recovery_token.as_ref().filter(|_| self.has_ended) {
            command.append(cstr!("recoveryToken"), token.clone());
        }
    }

    /// Takes in the result of a command that is not the last.
    pub(super) fn note(&mut self, result: &Result<Reply>) {
        self.failure = match result {
            Err(error) if error.is_retryable() || is_transient(error) => Some(Failure::Transient),
            Ok(reply) if reply.get("writeErrors").is_none() => {
                let token = reply.get("recoveryToken").and_then(|token| token.as_document());
                self.recovery_token = token.map(ToOwned::to_owned);
                None
            }
            _ => Some(Failure::Final),
        };
    }
}

/// Whether the server has aborted a transaction for a reason that may pass.
pub(super) fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Command { code, .. } if command_code::TRANSIENT.contains(code))
}
