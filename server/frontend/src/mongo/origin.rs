//! The description of a command for the slow log and the profiler. A cursor keeps that of the
//! command which has opened it, and each `getMore` is recorded with it.

use super::{
    call::Call,
    operations::{COMMAND_BYTES_MAX, shorten},
};
use millpond_bson::{Document, ValueRef, doc};
use millpond_mongo::reply::with_fields;
use millpond_query::shape;

/// Length at which the summary of a plan is cut, in bytes.
const PLAN_BYTES_MAX: usize = 256;

/// What is recorded of the command that has started a query.
pub(super) struct Origin {
    /// The shortened command; for an update or a delete, with its first statement.
    pub(super) command: Document,
    /// `None` unless the command has a query.
    pub(super) shape: Option<Document>,
    /// The `planSummary`; empty if no shard was read.
    pub(super) plan: String,
}

impl Origin {
    /// Describes a command that has run or, for a `getMore`, the one that has opened its cursor.
    pub(super) fn of(call: &Call<'_>) -> Self {
        if let Some(kept) = &*call.origin.borrow() {
            let document = |name| Some(kept.get(name)?.as_document()?.to_document().detach());
            let plan = kept.get("plan").and_then(ValueRef::as_str).unwrap_or_default().to_owned();
            let (command, shape) = (document("command").unwrap_or_default(), document("shape"));
            return Self { command, shape, plan };
        }
        let (request, name) = (call.request, call.request.name());
        let mut command = with_fields(&shorten(request.body()));
        let shape = match name {
            "find" | "aggregate" | "count" | "distinct" | "findAndModify" | "findandmodify" => {
                Some(shape::of_command(name, request.body().view()))
            }
            "update" | "delete" => request.first_statement().map(|(field, statement)| {
                if statement.byte_len() <= COMMAND_BYTES_MAX && !request.body().contains_key(field)
                {
                    command.append(field, [statement]);
                }
                shape::of_command(name, statement)
            }),
            _ => None,
        };
        let examined = call.caller.examined.borrow();
        let mut plan = examined.plan.as_ref().map(ToString::to_string).unwrap_or_default();
        plan.truncate(plan.floor_char_boundary(PLAN_BYTES_MAX));
        plan.shrink_to_fit();
        Self { command: command.finish().detach(), shape: shape.map(|it| it.detach()), plan }
    }

    /// Returns the form in which a cursor keeps it, and sends it to other nodes.
    pub(super) fn into_document(self) -> Document {
        doc! {"command": self.command, "shape": self.shape, "plan": self.plan}.detach()
    }
}
