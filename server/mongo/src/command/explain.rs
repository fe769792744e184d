//! `explain`.

use super::{
    read::{self, Aggregate, Find, Options},
    write::{self, Operation, Writes},
};
use crate::{
    Request, ensure,
    fields::{one_of, read_fields},
};
use millpond_bson::Document;
use millpond_query::{Code, Error, Result, pipeline};
use millpond_shard::Statement;

/// A request for the plan of a command.
#[derive(Debug)]
pub struct Explain {
    /// The explained command.
    pub command: Request,
    /// What that command reads.
    pub subject: Subject,
    /// Whether to run the read and report its statistics.
    pub execute: bool,
}

/// The read of an explained command.
#[derive(Debug)]
pub enum Subject {
    /// The documents that another command selects.
    Find(Find, Purpose),
    /// An aggregation.
    Aggregate(Aggregate),
}

/// What a command needs the documents for that it selects.
#[derive(Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It returns them.
    Return,
    /// It counts them.
    Count,
    /// It collects their values at this path.
    Distinct(String),
    /// It updates or deletes them.
    Write,
}

/// Parses `explain`.
pub fn explain(request: &Request) -> Result<Explain> {
    read_fields!(request.arguments(), {
        "explain" => command: Document,
        "verbosity" => verbosity: Option<&str>,
    });
    one_of("verbosity", verbosity, &["queryPlanner", "executionStats", "allPlansExecution"])?;
    let command = Request::from(command);
    let subject = match command.name() {
        "aggregate" => Subject::Aggregate(read::aggregate(&command)?),
        "find" => Subject::Find(read::find(&command)?, Purpose::Return),
        "count" => Subject::Find(read::count(&command)?, Purpose::Count),
        "distinct" => {
            let (key, find) = read::distinct(&command)?;
            Subject::Find(find, Purpose::Distinct(key.to_owned()))
        }
        "update" => selection(write::update(&command)?)?,
        "delete" => selection(write::delete(&command)?)?,
        "findAndModify" | "findandmodify" => selection(write::find_and_modify(&command)?.0)?,
        "" => return Err(Error::new(Code::COMMAND_NOT_FOUND, "'explain' has no command")),
        name => return Err(Error::new(Code::ILLEGAL_OPERATION, format!("cannot explain {name}"))),
    };
    Ok(Explain { command, subject, execute: verbosity != Some("queryPlanner") })
}

/// Returns the read that finds the documents which a write would change.
fn selection(mut writes: Writes) -> Result<Subject> {
    ensure!(writes.operations.len() == 1, Code::INVALID_LENGTH, "explain one statement at a time");
    let Some(Operation { statement: Statement::Modify(modify), .. }) = writes.operations.pop()
    else {
        return Err(Error::new(Code::ILLEGAL_OPERATION, "cannot explain an insert"));
    };
    let query = pipeline::Find {
        filter: modify.filter,
        sort: modify.sort.unwrap_or_default(),
        limit: (!modify.multi).then_some(1),
        ..pipeline::Find::default()
    };
    let options = Options {
        collation: modify.collation,
        variables: writes.variables,
        hints: modify.hint.into(),
        ..Options::default()
    };
    Ok(Subject::Find(Find { query, options, ..Find::default() }, Purpose::Write))
}
