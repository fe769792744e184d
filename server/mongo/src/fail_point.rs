//! The fail points `failCommand` and `failGetMoreAfterCursorCheckout`, with which the test suites
//! of drivers inject errors.

use crate::{
    Request,
    common::Milliseconds,
    fields::{Fields, Flag, read_fields, refuse},
    reply::resumable_labels,
};
use millpond_bson::{Array, ArrayRef, Document, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Error, Result};

/// What happens to a command that the fail point matches.
#[derive(Clone, Debug, Default)]
pub struct Fault {
    /// A delay before anything else.
    pub delay_ms: Option<u64>,
    /// Whether the connection is closed instead of executing the command.
    pub closes_connection: bool,
    /// The error to return instead of executing the command.
    pub error: Option<Error>,
    /// The `writeConcernError` to return after executing the command.
    pub write_concern_error: Option<Document>,
    /// The labels of the error, instead of the usual ones.
    pub labels: Option<Array>,
}

/// A configured fail point.
#[derive(Debug)]
pub struct FailPoint {
    commands: Vec<String>,
    application: Option<String>,
    /// Matches that still pass.
    skip: u64,
    /// Matches that fail after those.
    times: u64,
    fault: Fault,
}

impl FailPoint {
    /// Parses `configureFailPoint`.
    pub fn parse(request: &Request) -> Result<Self> {
        read_fields!(request.arguments(), {
            "configureFailPoint" => name: &str,
            "mode" => mode: ValueRef<'_>,
            "data" => data: Option<DocumentRef<'_>>,
        });
        let is_of_cursors = name == "failGetMoreAfterCursorCheckout";
        refuse(name != "failCommand" && !is_of_cursors, &format!("fail point {name}"))?;
        let (skip, times) = skip_and_times(request, mode)?;
        read_fields!(Fields::new("data", data.unwrap_or_default()), {
            "failCommands" => commands: Option<Vec<&str>>,
            "appName" => application: Option<&str>,
            "blockConnection" => blocks: Flag,
            "blockTimeMS" => delay: Option<Milliseconds>,
            "closeConnection" => closes: Flag,
            "errorCode" => code: Option<Number>,
            "errorLabels" => labels: Option<ArrayRef<'_>>,
            "writeConcernError" => write_concern_error: Option<Document>,
        });
        let error =
            |code| Error::new(Code(code), "the command failed by the 'failCommand' failpoint");
        let mut fault = Fault {
            delay_ms: delay.filter(|_| blocks.0).map(|delay| delay.0),
            closes_connection: closes.0,
            error: code.and_then(|code| code.as_i32()).map(error),
            write_concern_error,
            labels: labels.map(|labels| labels.to_array()),
        };
        let commands = if is_of_cursors { Some(vec!["getMore"]) } else { commands };
        if is_of_cursors {
            fault.labels = fault.error.as_ref().and_then(|error| resumable_labels(error.code));
        }
        let commands = commands.into_iter().flatten().map(str::to_owned).collect();
        Ok(Self { commands, application: application.map(str::to_owned), skip, times, fault })
    }

    /// Counts a command, which has all of `names`, and returns its fault if it is to fail.
    pub fn trigger(&mut self, names: &[&str], application: &str) -> Option<Fault> {
        let matches = self.commands.iter().any(|command| names.contains(&command.as_str()))
            && self.application.as_ref().is_none_or(|name| name == application);
        if !matches || names.contains(&"configureFailPoint") {
            return None;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        self.times = self.times.checked_sub(1)?;
        Some(self.fault.clone())
    }
}

fn skip_and_times(request: &Request, mode: ValueRef<'_>) -> Result<(u64, u64)> {
    match mode.as_str() {
        Some("off") => Ok((0, 0)),
        Some("alwaysOn") => Ok((0, u64::MAX)),
        _ => {
            read_fields!(request.arguments().field("mode").nested(mode)?, {
                "skip" => skip: Option<u64>,
                "times" => times: Option<u64>,
            });
            Ok((skip.unwrap_or(0), times.unwrap_or(u64::MAX)))
        }
    }
}
