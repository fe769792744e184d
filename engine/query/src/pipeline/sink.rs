//! Last stages that write the results to a collection. The caller executes them.

use millpond_bson::{Array, Document, Str, ValueRef, doc};

use super::options::{self, mismatch, present, required_string, signature, string};
use crate::{
    Context, Expression, Path, Result,
    error::fail,
    expression::{
        syntax::{Signature, check_variable_name, optional, required},
        writer::DocumentWriter,
    },
};

/// The number of fields that an index can have.
const ON_FIELDS_MAX: usize = 32;

/// Where the results of a pipeline are written.
#[derive(Clone, Debug)]
pub enum Sink {
    /// `$out`: the results replace the collection.
    Out(Target),
    /// `$merge`: each result changes or adds one document.
    Merge(Merge),
}

impl Sink {
    /// Returns `None` if `name` is another kind of stage.
    pub(super) fn parse(
        name: &[u8],
        spec: ValueRef<'_>,
        context: &Context,
    ) -> Result<Option<Self>> {
        let (sink, system_code, internal_code) = match name {
            b"$out" => (Self::Out(Target::parse_out(spec)?), 17385, 31321),
            b"$merge" => (Self::Merge(Merge::parse(spec, context)?), 31319, 31320),
            _ => return Ok(None),
        };
        let Target { database, collection, .. } = sink.target();
        if collection.starts_with("system.") {
            fail!(system_code, "a pipeline cannot write to the system collection '{collection}'");
        } else if name == b"$out" && collection.starts_with('$') {
            fail!(20, "the name of the collection of $out cannot start with '$'");
        } else if let Some(database @ ("admin" | "config" | "local")) = database.as_deref() {
            fail!(internal_code, "a pipeline cannot write to the internal database '{database}'");
        }
        Ok(Some(sink))
    }

    /// Returns the collection that is written.
    pub fn target(&self) -> &Target {
        match self {
            Self::Out(target) | Self::Merge(Merge { into: target, .. }) => target,
        }
    }
}

/// A collection. The caller checks that the names are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The database, unless it is that of the command.
    pub database: Option<String>,
    /// The name of the collection.
    pub collection: String,
    /// The option `timeseries` of `$out`, which the caller validates.
    pub time_series: Option<Document>,
}

impl Target {
    fn parse_out(spec: ValueRef<'_>) -> Result<Self> {
        const OUT: Signature = Signature::new(
            16990,
            40415,
            &[optional("db"), optional("coll"), optional("timeseries")],
        );
        if let Some(collection) = spec.as_str() {
            return Ok(Self { database: None, collection: collection.into(), time_series: None });
        }
        let [database, collection, timeseries] = OUT.arguments("$out", spec)?;
        let database = Some(required_string("db", database)?);
        let collection = required_string("coll", collection)?;
        match present(timeseries) {
            None => Ok(Self { database, collection, time_series: None }),
            Some(ValueRef::Document(option)) => {
                Ok(Self { database, collection, time_series: Some(option.to_document()) })
            }
            Some(other) => Err(mismatch("timeseries", "an object", other)),
        }
    }

    fn parse_into(spec: ValueRef<'_>) -> Result<Self> {
        const INTO: Signature = Signature::new(51178, 40415, &[optional("db"), optional("coll")]);
        let ([database, collection], code) = match spec {
            ValueRef::String(_) => ([None, Some(spec)], 5786800),
            _ => (INTO.arguments("'into' of $merge", spec)?, 5786801),
        };
        let database = string("db", database)?.filter(|name| !name.is_empty()).map(Into::into);
        match string("coll", collection)? {
            None | Some("") => fail!(code, "'into' of $merge requires the name of a collection"),
            Some(collection) => {
                Ok(Self { database, collection: collection.into(), time_series: None })
            }
        }
    }
}

/// The options of `$merge`.
#[derive(Clone, Debug)]
pub struct Merge {
    /// The collection that is written.
    pub into: Target,
    /// The paths by which a result matches a document. They need a unique index.
    pub on: Vec<String>,
    /// The action for a result that matches a document.
    pub when_matched: WhenMatched,
    /// The action for any other result.
    pub when_not_matched: WhenNotMatched,
    variables: Vec<(Str, Expression)>,
}

/// What `$merge` does with a document that a result matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WhenMatched {
    /// Replaces it.
    Replace,
    /// Leaves it as it is.
    KeepExisting,
    /// Sets the fields of the result.
    Merge,
    /// Fails with a duplicate key.
    Fail,
    /// Updates it with these stages and [`Merge::variables`].
    Pipeline(Array),
}

/// What `$merge` does with a result that matches no document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenNotMatched {
    /// Inserts it.
    Insert,
    /// Drops it.
    Discard,
    /// Fails.
    Fail,
}

impl Merge {
    fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        const OPTIONS: Signature = signature(&[
            required("into", 40414),
            optional("on"),
            optional("whenMatched"),
            optional("whenNotMatched"),
            optional("let"),
        ]);
        let [into, on, matched, not_matched, variables] = match spec.as_str() {
            Some("") => fail!(73, "$merge requires the name of a collection"),
            Some(_) => [Some(spec), None, None, None, None],
            None => OPTIONS.arguments("$merge", spec)?,
        };
        let into = Target::parse_into(into.unwrap_or_default())?;
        let on = parse_on(on.unwrap_or("_id".into()))?;
        let when_matched = matched.map_or(Ok(WhenMatched::Merge), parse_when_matched)?;
        let when_not_matched = match string("whenNotMatched", not_matched)? {
            None | Some("insert") => WhenNotMatched::Insert,
            Some("discard") => WhenNotMatched::Discard,
            Some("fail") => WhenNotMatched::Fail,
            Some(other) => fail!(2, "'{other}' is not a mode of 'whenNotMatched'"),
        };
        if matches!(when_matched, WhenMatched::KeepExisting | WhenMatched::Fail)
            && when_not_matched != WhenNotMatched::Insert
        {
            fail!(51181, "with these modes, $merge would never write");
        }
        let variables = match (present(variables), &when_matched) {
            (None, _) => Vec::new(),
            (Some(spec), WhenMatched::Pipeline(_)) => parse_variables(spec, context)?,
            _ => fail!(51199, "'let' of $merge requires a pipeline as 'whenMatched'"),
        };
        Ok(Self { into, on, when_matched, when_not_matched, variables })
    }

    /// Returns the `let` of the update for `result`, which includes `$$new`.
    pub fn variables(&self, result: &Document, context: &Context) -> Result<Document> {
        let _evaluation = context.begin();
        let mut writer = DocumentWriter::new(context);
        writer.append(b"new", (&doc! {"$literal": result}).into())?;
        for (name, expression) in &self.variables {
            if let Some(value) = expression.evaluate(result, context)? {
                writer.append(name, (&doc! {"$literal": value}).into())?;
            }
        }
        Ok(writer.finish())
    }
}

fn parse_on(spec: ValueRef<'_>) -> Result<Vec<String>> {
    let items = match spec {
        ValueRef::String(_) => vec![spec],
        ValueRef::Array(items) if items.is_empty() => fail!(51187, "'on' of $merge is empty"),
        ValueRef::Array(items) if items.len() > ON_FIELDS_MAX => {
            fail!(51183, "no index can have all the fields in 'on' of $merge")
        }
        ValueRef::Array(items) => items.iter().collect(),
        _ => fail!(51186, "'on' of $merge must be a string or an array, found {spec}"),
    };
    let mut paths = Vec::new();
    for item in items {
        let Some(path) = item.as_str().map(String::from) else {
            fail!(51134, "'on' of $merge must contain strings, found {item}");
        };
        Path::parse(&path)?;
        if paths.contains(&path) {
            fail!(31465, "'on' of $merge contains {item} twice");
        }
        paths.push(path);
    }
    Ok(paths)
}

fn parse_when_matched(spec: ValueRef<'_>) -> Result<WhenMatched> {
    if let Some(stages) = spec.as_array() {
        options::stages(stages)?;
        return Ok(WhenMatched::Pipeline(stages.to_array()));
    }
    Ok(match spec.as_str() {
        Some("replace") => WhenMatched::Replace,
        Some("keepExisting") => WhenMatched::KeepExisting,
        Some("merge") => WhenMatched::Merge,
        Some("fail") => WhenMatched::Fail,
        Some(other) => fail!(2, "'{other}' is not a mode of 'whenMatched'"),
        None => fail!(51191, "'whenMatched' of $merge must be a string or an array, found {spec}"),
    })
}

fn parse_variables(spec: ValueRef<'_>, context: &Context) -> Result<Vec<(Str, Expression)>> {
    let mut variables = Vec::new();
    for (name, value) in spec.as_document().ok_or_else(|| mismatch("let", "an object", spec))? {
        check_variable_name(name)?;
        if name != "new" {
            variables.push((name.into(), Expression::compile(value, context)?));
        } else if value.as_str() != Some("$$ROOT") {
            fail!(51273, "the variable 'new' of $merge can only be $$ROOT");
        }
    }
    Ok(variables)
}
