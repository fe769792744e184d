//! `insert`, `update`, `delete`, `bulkWrite` and `findAndModify`.

use super::{cursor::Cursor, hint::Hinted};
use crate::{
    Request, ensure,
    fields::{Argument, Field, Fields, Flag, NotNull, read_fields},
};
use millpond_bson::{Document, Number, Value, ValueRef};
use millpond_query::{Code, Result};
use millpond_shard::{Action, Image, Modify, Statement};

/// The kind of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An insert.
    Insert,
    /// An update or a replacement.
    Update,
    /// A delete.
    Delete,
}

/// One statement of a write command.
#[derive(Debug)]
pub struct Operation {
    /// The position of its collection in [`BulkWrite::namespaces`]; 0 in other commands.
    pub target: usize,
    /// What to write.
    pub statement: Statement,
}

impl Operation {
    fn insert(document: Document) -> Self {
        Self { target: 0, statement: Statement::Insert(document) }
    }

    fn modify(mut modify: Modify, hint: Hinted) -> Result<Self> {
        modify.sort = modify.sort.filter(|sort| !sort.is_empty());
        let sorts_many = modify.multi && modify.sort.is_some();
        ensure!(!sorts_many, Code::FAILED_TO_PARSE, "'sort' cannot be combined with 'multi'");
        modify.hint = hint.0;
        Ok(Self { target: 0, statement: modify.into() })
    }

    /// Returns the kind of the statement.
    pub fn kind(&self) -> Kind {
        match &self.statement {
            Statement::Insert(_) => Kind::Insert,
            Statement::Modify(modify) if modify.action == Action::Delete => Kind::Delete,
            Statement::Modify(_) => Kind::Update,
        }
    }
}

/// The statements of a write command.
#[derive(Debug)]
pub struct Writes {
    /// At least one statement.
    pub operations: Vec<Operation>,
    /// Whether the first failed statement ends the command.
    pub ordered: bool,
    /// The command's `let`.
    pub variables: Option<Document>,
    /// Stores top-level timestamps of zero as they are (`bypassEmptyTsReplacement`).
    pub keep_empty_timestamps: bool,
}

impl Writes {
    /// Returns the request for statements that are all for one collection, and are not retried.
    #[must_use]
    pub fn into_write(self) -> millpond_shard::Write {
        let Self { operations, ordered, variables, keep_empty_timestamps } = self;
        let statements = operations.into_iter().map(|it| it.statement).collect();
        millpond_shard::Write {
            statements,
            ordered,
            variables,
            keep_empty_timestamps,
            ..<_>::default()
        }
    }
}

impl Writes {
    fn new(operations: Vec<Operation>, ordered: Option<bool>, variables: Option<Document>) -> Self {
        Self {
            operations,
            ordered: ordered.unwrap_or(true),
            variables,
            keep_empty_timestamps: false,
        }
    }

    fn keep_empty_timestamps(self, keep: Flag) -> Self {
        Self { keep_empty_timestamps: keep.0, ..self }
    }

    /// Whether the command changes at most one document.
    pub fn is_single(&self) -> bool {
        match &self.operations[..] {
            [Operation { statement: Statement::Modify(modify), .. }] => !modify.multi,
            operations => operations.len() == 1,
        }
    }
}

/// Parses `insert`.
pub fn insert(request: &Request) -> Result<Writes> {
    read_fields!(request.arguments(), {
        "documents" => inline: Option<Vec<Document>>,
        "ordered" => ordered: Option<bool>,
        "bypassDocumentValidation" => _: Flag,
        "bypassEmptyTsReplacement" => keep: Flag,
    });
    let operations = request.statements("documents", inline)?.into_iter().map(Operation::insert);
    Ok(Writes::new(operations.collect(), ordered, None).keep_empty_timestamps(keep))
}

/// Parses `update`.
pub fn update(request: &Request) -> Result<Writes> {
    read_fields!(request.arguments(), {
        "updates" => inline: Option<Vec<Document>>,
        "ordered" => ordered: Option<bool>,
        "let" => variables: Option<Document>,
        "bypassDocumentValidation" => _: Flag,
        "bypassEmptyTsReplacement" => keep: Flag,
    });
    let statements = request.statements("updates", inline)?;
    let operations = statements.iter().map(update_one).collect::<Result<_>>()?;
    Ok(Writes::new(operations, ordered, variables).keep_empty_timestamps(keep))
}

fn update_one(statement: &Document) -> Result<Operation> {
    read_fields!(Fields::new("updates", statement), {
        "q" => filter: Document,
        "u" => update: Update,
        "multi" => multi: Option<bool>,
        "upsert" => upsert: Option<bool>,
        "arrayFilters" => array_filters: Option<Vec<Document>>,
        "c" => constants: Option<Document>,
        "sort" => sort: Option<Document>,
        "collation" => collation: Option<Document>,
        "hint" => hint: Hinted,
    });
    let modify = Modify::new(filter, update.action(array_filters, constants, upsert == Some(true)));
    Operation::modify(Modify { multi: multi == Some(true), sort, collation, ..modify }, hint)
}

/// Update operators, a replacement or a pipeline.
struct Update(Value);

impl Update {
    fn action(
        self,
        filters: Option<Vec<Document>>,
        constants: Option<Document>,
        upsert: bool,
    ) -> Action {
        Action::Update {
            update: self.0,
            array_filters: filters.unwrap_or_default(),
            constants,
            upsert,
        }
    }
}

impl<'a> Argument<'a> for Update {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let is_valid = matches!(value, ValueRef::Document(_) | ValueRef::Array(_));
        ensure!(is_valid, Code::FAILED_TO_PARSE, "{field} must be an object or an array");
        Ok(Self(value.to_value()))
    }

    fn null(field: Field<'a>) -> Result<Self> {
        Self::read(field, ValueRef::Null)
    }
}

/// Parses `delete`.
pub fn delete(request: &Request) -> Result<Writes> {
    read_fields!(request.arguments(), {
        "deletes" => inline: Option<Vec<Document>>,
        "ordered" => ordered: Option<bool>,
        "let" => variables: Option<Document>,
        "bypassDocumentValidation" => _: Flag,
    });
    let statements = request.statements("deletes", inline)?;
    Ok(Writes::new(statements.iter().map(delete_one).collect::<Result<_>>()?, ordered, variables))
}

fn delete_one(statement: &Document) -> Result<Operation> {
    read_fields!(Fields::new("deletes", statement), {
        "q" => filter: Document,
        "limit" => limit: Number,
        "collation" => collation: Option<Document>,
        "hint" => hint: Hinted,
    });
    ensure!(matches!(limit.as_i32(), Some(0 | 1)), Code::FAILED_TO_PARSE, "'limit' must be 0 or 1");
    let modify = Modify::new(filter, Action::Delete);
    Operation::modify(Modify { multi: limit.is_zero(), collation, ..modify }, hint)
}

/// Parses `findAndModify`, and returns its one statement and its projection.
pub fn find_and_modify(request: &Request) -> Result<(Writes, Document)> {
    read_fields!(request.arguments(), {
        "query" => filter: Option<Document>,
        "update" => update: NotNull<Update>,
        "remove" => remove: Flag,
        "new" => new: Flag,
        "upsert" => upsert: Flag,
        "fields" => projection: Option<Document>,
        "sort" => sort: Option<Document>,
        "arrayFilters" => array_filters: Option<Vec<Document>>,
        "collation" => collation: Option<Document>,
        "hint" => hint: Hinted,
        "let" => variables: Option<Document>,
        "bypassDocumentValidation" => _: Flag,
        "bypassEmptyTsReplacement" => keep: Flag,
    });
    ensure!(
        update.0.is_some() != remove.0,
        Code::FAILED_TO_PARSE,
        "give either 'update' or 'remove'"
    );
    ensure!(
        !(remove.0 && (new.0 || upsert.0 || array_filters.is_some())),
        Code::FAILED_TO_PARSE,
        "'remove' cannot be combined with 'new', 'upsert' or 'arrayFilters'"
    );
    let action =
        update.0.map_or(Action::Delete, |update| update.action(array_filters, None, upsert.0));
    let returns = Some(if new.0 { Image::After } else { Image::Before });
    let modify =
        Modify { sort, collation, returns, ..Modify::new(filter.unwrap_or_default(), action) };
    let writes = Writes::new(vec![Operation::modify(modify, hint)?], None, variables);
    Ok((writes.keep_empty_timestamps(keep), projection.unwrap_or_default()))
}

/// Writes to several collections.
#[derive(Debug)]
pub struct BulkWrite {
    /// The statements. Each target is a valid position in `namespaces`.
    pub writes: Writes,
    /// The collections, as `<database>.<collection>`.
    pub namespaces: Vec<String>,
    /// Whether the results of successful statements are left out.
    pub errors_only: bool,
    /// The options of the cursor over the results.
    pub cursor: Cursor,
}

/// Parses `bulkWrite`.
pub fn bulk_write(request: &Request) -> Result<BulkWrite> {
    read_fields!(request.arguments(), {
        "ops" => operations: Option<Vec<Document>>,
        "nsInfo" => namespaces: Option<Vec<Document>>,
        "ordered" => ordered: Option<bool>,
        "errorsOnly" => errors_only: Option<bool>,
        "cursor" => cursor: Cursor,
        "let" => variables: Option<Document>,
        "bypassDocumentValidation" => _: Flag,
        "bypassEmptyTsReplacement" => keep: Flag,
    });
    let operations = request.statements("ops", operations)?;
    let operations: Vec<_> = operations.iter().map(bulk_operation).collect::<Result<_>>()?;
    let namespaces = request.documents("nsInfo", namespaces)?;
    let namespaces: Vec<_> = namespaces.iter().map(bulk_namespace).collect::<Result<_>>()?;
    ensure!(
        operations.iter().all(|operation| operation.target < namespaces.len()),
        Code::BAD_VALUE,
        "an element of 'ops' refers to no element of 'nsInfo'"
    );
    let writes = Writes::new(operations, ordered, variables).keep_empty_timestamps(keep);
    Ok(BulkWrite { writes, namespaces, errors_only: errors_only == Some(true), cursor })
}

fn bulk_namespace(info: &Document) -> Result<String> {
    read_fields!(Fields::new("nsInfo", info), { "ns" => namespace: &str });
    Ok(namespace.to_owned())
}

fn bulk_operation(statement: &Document) -> Result<Operation> {
    let fields = Fields::new("ops", statement);
    let (target, operation) = match statement.first().and_then(|(name, _)| name.as_str()) {
        Some("update") => bulk_update(fields)?,
        Some("delete") => bulk_delete(fields)?,
        _ => {
            read_fields!(fields, { "insert" => target: u64, "document" => document: Document });
            (target, Operation::insert(document))
        }
    };
    Ok(Operation { target: target as usize, ..operation })
}

fn bulk_update(fields: Fields<'_>) -> Result<(u64, Operation)> {
    read_fields!(fields, {
        "update" => target: u64,
        "filter" => filter: Document,
        "updateMods" => update: Update,
        "multi" => multi: Option<bool>,
        "upsert" => upsert: Option<bool>,
        "arrayFilters" => array_filters: Option<Vec<Document>>,
        "constants" => constants: Option<Document>,
        "sort" => sort: Option<Document>,
        "collation" => collation: Option<Document>,
        "hint" => hint: Hinted,
    });
    let modify = Modify::new(filter, update.action(array_filters, constants, upsert == Some(true)));
    let modify = Modify { multi: multi == Some(true), sort, collation, ..modify };
    Ok((target, Operation::modify(modify, hint)?))
}

fn bulk_delete(fields: Fields<'_>) -> Result<(u64, Operation)> {
    read_fields!(fields, {
        "delete" => target: u64,
        "filter" => filter: Document,
        "multi" => multi: Option<bool>,
        "collation" => collation: Option<Document>,
        "hint" => hint: Hinted,
    });
    let modify =
        Modify { multi: multi == Some(true), collation, ..Modify::new(filter, Action::Delete) };
    Ok((target, Operation::modify(modify, hint)?))
}
