//! The definition of a projection, and how its pipeline is divided.
//!
//! The stages up to a `$group` run on each batch of records. The group of a batch is merged into the
//! stored one by an update. The stages after it run when the projection is read.

use millpond_bson::{Array, Document, DocumentBuilder, DocumentRef, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::{Error, Result};

/// The field of an input that describes its record.
pub(crate) const RECORD: &str = "_record";
/// The field of a stored group that holds the sums and the counts of its averages.
const PARTIAL: &str = "_partial";
/// The stages that treat each input by itself.
const STREAMING: [&str; 11] = [
    "$match",
    "$project",
    "$set",
    "$addFields",
    "$unset",
    "$unwind",
    "$replaceRoot",
    "$replaceWith",
    "$redact",
    "$lookup",
    "$graphLookup",
];

/// What a projection reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Records whose values are JSON objects.
    Topic(String),
    /// The documents of a collection, as they change.
    Collection(Namespace),
}

/// Where a version begins in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Offset(u64),
    /// At the first record with this timestamp or a later one, in milliseconds since 1970.
    Time(i64),
}

/// What happens to a record whose window has closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Late {
    Accept,
    Drop,
    Quarantine,
}

/// Tumbling windows of event time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    /// The field that has the time; `None` for the record's timestamp.
    pub(crate) field: Option<String>,
    pub(crate) size_ms: i64,
    /// How long after its end a window closes.
    pub(crate) grace_ms: i64,
    pub(crate) late: Late,
}

/// The definition of one version of a projection.
#[derive(Clone, Debug)]
pub struct Definition {
    /// As the user gave it.
    pub(crate) spec: Document,
    pub(crate) source: Source,
    pub(crate) start: Start,
    pub(crate) window: Option<Window>,
    pub(crate) emit: Option<String>,
    /// The whole pipeline.
    pub(crate) pipeline: Array,
    /// The stages for a batch.
    pub(crate) stages: Array,
    /// The update that merges the group `$$new` into the stored one; `None` without a group.
    pub(crate) merge: Option<Array>,
    /// The stages of the view.
    pub(crate) view: Array,
}

impl Definition {
    /// The names of the fields of a definition.
    pub const FIELDS: [&str; 5] = ["source", "pipeline", "from", "window", "emit"];

    /// Parses the definition of a projection in `database`. The stages are checked only for their
    /// names.
    pub fn parse(database: &str, spec: &Document) -> Result<Self> {
        check_fields("a projection", spec.view(), &Self::FIELDS)?;
        let pipeline = field(spec.view(), "pipeline", "an array", ValueRef::as_array)?;
        let window = field(spec.view(), "window", "a document", ValueRef::as_document)?;
        let (pipeline, source) =
            (pipeline.unwrap_or_default().to_array(), source_of(database, spec)?);
        let Divided { stages, merge, view } = divide(&pipeline)?;
        if matches!(source, Source::Collection(_)) && (merge.is_some() || window.is_some()) {
            return Err(Error::unsupported("a $group or a window in a projection of a collection"));
        }
        let start = |from: ValueRef<'_>| match from {
            ValueRef::DateTime(ms) => Some(Start::Time(ms.max(0))),
            _ => Some(Start::Offset(from.as_i64()?.try_into().ok()?)),
        };
        Ok(Self {
            spec: spec.clone(),
            source,
            start: field(spec.view(), "from", "an offset or a date", start)?
                .unwrap_or(Start::Offset(0)),
            window: window.map(Window::parse).transpose()?,
            emit: field(spec.view(), "emit", "a topic's name", ValueRef::as_str)?
                .map(str::to_owned),
            pipeline,
            stages,
            merge,
            view,
        })
    }

    /// Returns the name of the topic that the projection reads.
    #[must_use]
    pub fn source_topic(&self) -> String {
        match &self.source {
            Source::Topic(name) => name.clone(),
            Source::Collection(namespace) => namespace.topic().into_owned(),
        }
    }

    /// Returns the topic that receives each result as an event.
    #[must_use]
    pub fn emitted_topic(&self) -> Option<&str> {
        self.emit.as_deref()
    }

    /// Returns a stored result as clients see it, except for the stages after a group.
    pub(crate) fn visible(result: &Document) -> Document {
        result.iter().filter(|(name, _)| *name != PARTIAL).collect()
    }
}

impl Window {
    fn parse(spec: DocumentRef<'_>) -> Result<Self> {
        check_fields("'window'", spec, &["field", "seconds", "graceSeconds", "late"])?;
        let ms = |value: ValueRef<'_>| Some(i64::from(u32::try_from(value.as_i64()?).ok()?) * 1000);
        let late = |value: ValueRef<'_>| match value.as_str()? {
            "accept" => Some(Late::Accept),
            "drop" => Some(Late::Drop),
            "quarantine" => Some(Late::Quarantine),
            _ => None,
        };
        let size_ms = field(spec, "seconds", "a positive integer", ms)?.filter(|size| *size > 0);
        Ok(Self {
            field: field(spec, "field", "a field's name", ValueRef::as_str)?.map(str::to_owned),
            size_ms: size_ms
                .ok_or_else(|| Error::bad_value("a window needs positive 'seconds'"))?,
            grace_ms: field(spec, "graceSeconds", "a positive integer", ms)?.unwrap_or(0),
            late: field(spec, "late", "accept, drop or quarantine", late)?.unwrap_or(Late::Accept),
        })
    }
}

fn check_fields(of: &str, spec: DocumentRef<'_>, known: &[&str]) -> Result<()> {
    match spec.iter().find(|(name, _)| known.iter().all(|known| name != known)) {
        Some((name, _)) => {
            let known = known.join(", ");
            Err(Error::bad_value(format!("{of} has no field '{name}'; it has {known}")))
        }
        None => Ok(()),
    }
}

/// Reads an optional field. Fails if `read` refuses its value.
fn field<'a, T>(
    spec: DocumentRef<'a>,
    name: &str,
    expected: &str,
    read: impl FnOnce(ValueRef<'a>) -> Option<T>,
) -> Result<Option<T>> {
    let invalid = || Error::bad_value(format!("'{name}' of a projection must be {expected}"));
    spec.get(name).map(|value| read(value).ok_or_else(invalid)).transpose()
}

fn source_of(database: &str, spec: &Document) -> Result<Source> {
    let source = spec.get("source").and_then(ValueRef::as_document).filter(|it| it.len() == 1);
    let named =
        source.and_then(|it| it.first()).and_then(|(kind, it)| kind.as_str().zip(it.as_str()));
    match named {
        Some(("topic", name)) => Ok(Source::Topic(name.to_owned())),
        Some(("collection", name)) => Namespace::new(database, name)
            .map(Source::Collection)
            .map_err(|error| Error::bad_value(error.to_string())),
        _ => Err(Error::bad_value("'source' must be {topic: NAME} or {collection: NAME}")),
    }
}

struct Divided {
    stages: Array,
    merge: Option<Array>,
    view: Array,
}

fn divide(pipeline: &Array) -> Result<Divided> {
    let mut stages: Vec<Document> = Vec::new();
    for (at, stage) in pipeline.iter().enumerate() {
        let stage =
            stage.as_document().ok_or_else(|| Error::bad_value("a stage must be a document"))?;
        match stage.first() {
            Some((name, _)) if STREAMING.iter().any(|it| name == *it) => {
                stages.push(stage.to_document())
            }
            Some((name, ValueRef::Document(group))) if name == "$group" => {
                let (partial, merge) = divide_group(group)?;
                let hide = partial
                    .contains_key(PARTIAL.to_owned() + "0")
                    .then(|| doc! {"$unset": PARTIAL});
                let after = pipeline.iter().skip(at + 1);
                let view = hide.iter().map(ValueRef::from).chain(after).collect();
                stages.push(doc! {"$group": partial});
                return Ok(Divided {
                    stages: stages.into_iter().collect(),
                    merge: Some(merge),
                    view,
                });
            }
            _ => {
                let allowed = STREAMING.join(", ");
                let message =
                    format!("a projection cannot have {stage} before a $group; use {allowed}");
                return Err(Error::bad_value(message));
            }
        }
    }
    stages.push(doc! {"$unset": RECORD});
    Ok(Divided { stages: stages.into_iter().collect(), merge: None, view: Array::new() })
}

/// Returns the group of a batch, and the update that merges one of its results.
fn divide_group(group: DocumentRef<'_>) -> Result<(Document, Array)> {
    let (mut partial, mut merged, mut averages) =
        (DocumentBuilder::new(), DocumentBuilder::new(), DocumentBuilder::new());
    let mut counts = 0;
    for (name, call) in group {
        partial.append(name, call);
        let Some((operator, input)) =
            call.as_document().and_then(|it| it.first()).filter(|_| name != "_id")
        else {
            continue;
        };
        let (old, new) = (format!("${name}"), format!("$$new.{name}"));
        let or = |missing: ValueRef<'_>| doc! {"$ifNull": [&old, missing]};
        let add = |old: &str, new: &str| doc! {"$sum": [old, new]};
        let empty = Array::new();
        let merge = match operator.as_str().unwrap_or_default() {
            "$sum" | "$count" => add(&old, &new),
            same @ ("$min" | "$max") => doc! {(same): [&old, &new]},
            "$first" => doc! {"$cond": [{"$eq": [{"$type": &old}, "missing"]}, &new, &old]},
            "$last" => doc! {"$ifNull": [&new, null]},
            "$push" => doc! {"$concatArrays": [or((&empty).into()), &new]},
            "$addToSet" => doc! {"$setUnion": [or((&empty).into()), &new]},
            "$avg" => {
                let number = doc! {"$cond": [{"$isNumber": [input]}, 1, 0]};
                for (part, term) in [("sum", input), ("count", (&number).into())] {
                    let (of_batch, stored) =
                        (format!("{PARTIAL}{counts}"), format!("{PARTIAL}.{name}.{part}"));
                    partial.append(&of_batch, doc! {"$sum": term});
                    merged
                        .append(&stored, add(&format!("${stored}"), &format!("$$new.{of_batch}")));
                    counts += 1;
                }
                let [sum, count] = ["sum", "count"].map(|part| format!("${PARTIAL}.{name}.{part}"));
                averages.append(name, doc! {"$cond": [&count, {"$divide": [sum, &count]}, null]});
                continue;
            }
            _ => {
                return Err(Error::unsupported(format!(
                    "{operator} in the $group of a projection"
                )));
            }
        };
        merged.append(name, merge);
    }
    let updates = [merged.finish(), averages.finish()].map(|fields| doc! {"$set": fields});
    Ok((partial.finish(), updates.into_iter().collect()))
}
