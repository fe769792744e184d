//! Commands that list and interrupt the commands of other connections.

use crate::{Request, ensure, fields::read_fields};
use millpond_bson::{Document, Number, ValueRef};
use millpond_query::{Code, Error, Result};

const OPERATION_ID_OUT_OF_RANGE: Code = Code(26823);

/// The arguments of `currentOp`.
#[derive(Debug)]
pub struct CurrentOp {
    /// Whether connections without a command are listed too.
    pub lists_idle: bool,
    /// Whether only the commands of the client's user are listed.
    pub is_own_only: bool,
    /// The condition on the entries: all other fields of the command.
    pub filter: Document,
}

/// Parses `currentOp`.
pub fn current_op(request: &Request) -> Result<CurrentOp> {
    read_fields!(request.arguments().lenient(), {
        "$all" => all: Option<ValueRef<'_>>,
        "$ownOps" => own: Option<ValueRef<'_>>,
    });
    let is_option = |name: &[u8]| matches!(name, b"$all" | b"$ownOps" | b"$truncateOps");
    let conditions = request.own_fields().filter(|(name, _)| !is_option(name.as_bytes()));
    Ok(CurrentOp {
        lists_idle: all.is_some_and(|it| it.is_truthy()),
        is_own_only: own.is_some_and(|it| it.is_truthy()),
        filter: conditions.collect(),
    })
}

/// Parses `killOp`, and returns the id.
pub fn kill_op(request: &Request) -> Result<i32> {
    let arguments = request.arguments().lenient();
    read_fields!(arguments, { "op" => id: Option<ValueRef<'_>> });
    ensure!(request.body().contains_key("op"), Code::NO_SUCH_KEY, "'op' is required");
    let (field, id) = (arguments.field("op"), id.unwrap_or(ValueRef::Null));
    let id: Number = id.as_number().ok_or_else(|| field.mismatch(id, "a number"))?;
    ensure!(id.is_integer(), Code::BAD_VALUE, "{field} must be an integer");
    id.as_i32().ok_or_else(|| Error::new(OPERATION_ID_OUT_OF_RANGE, "'op' must fit 32 bits"))
}
