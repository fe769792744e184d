//! Parses statements, and decides what they do to a document.

use crate::{
    key::{ShardKey, placement_key},
    record::{Change, ChangeKind},
    request::{Action, Image, Modify, Step},
    response::Outcome,
    time::CommitTime,
    transaction::TransactionId,
};
use bytes::Bytes;
use millpond_bson::{Document, ObjectId, ValueRef, doc, key};
use millpond_query::{
    Code, Collator, Context, Effort, Error, Filter, KeyRange, Projection, Result, Sort, Update,
    bind_variables,
    plan::{Hints, Query},
    prepare_insert,
};

/// The largest encoded `_id`, in bytes. The indexes of tables hold keys in memory.
pub const KEY_BYTES_MAX: usize = 16 * 1024;
/// MongoDB's `KeyTooLong`.
const KEY_TOO_LONG: i32 = 17280;

/// Returns the context of a command, with its `let` evaluated.
pub fn context(
    variables: Option<&Document>,
    now_ms: i64,
    time: CommitTime,
    seed: u64,
    effort: Effort,
) -> Result<Context> {
    let mut context = Context::new(now_ms, time.into(), seed);
    context.set_effort(effort);
    if let Some(variables) = variables {
        bind_variables(variables, &mut context)?;
    }
    Ok(context)
}

/// A parsed filter with its context.
#[derive(Debug)]
pub struct Matcher {
    filter: Filter,
    context: Context,
}

impl Matcher {
    pub(crate) fn parse(
        filter: &Document,
        collation: Option<&Document>,
        context: Context,
    ) -> Result<Self> {
        let context = context.with_collator(collation.map(Collator::parse).transpose()?.flatten());
        Ok(Self { filter: Filter::parse(filter, &context)?, context })
    }

    /// Returns the context of the filter.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns what the plan of a statement with this filter depends on.
    pub(crate) fn query<'a>(&'a self, sort: Option<&'a Sort>, hints: &'a Hints) -> Query<'a> {
        Query::new(&self.filter, sort, hints, &self.context)
    }

    /// Whether the filter accepts a document.
    pub fn matches(&self, document: &Document) -> Result<bool> {
        let Self { filter, context } = self;
        // The limits of `$near` apply to the nearest location of the document.
        Ok(filter.matches(document, context)?
            && (filter.near().is_none() || filter.distance(document, context)?.is_some()))
    }
}

/// What a statement does to a document that it examines.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub enum Verdict {
    /// The document does not match.
    NoMatch,
    /// The document matches, and the update leaves it as it is.
    Unchanged,
    /// The document changes.
    Changed(Change),
}

/// A parsed [`Modify`].
#[derive(Debug)]
pub struct Plan {
    matcher: Matcher,
    /// `None` for a delete.
    update: Option<Update>,
    sort: Option<Sort>,
    hints: Hints,
    required_rank: Option<Vec<u8>>,
    projection: Option<Projection>,
    shard_key: Option<ShardKey>,
    rank_max: Option<Bytes>,
    within: Option<KeyRange>,
    /// Whether all matches change.
    pub multi: bool,
    /// Whether a document is inserted if none matches.
    pub upsert: bool,
    /// The version that the statement returns.
    pub returns: Option<Image>,
    /// The size of the update in the request. An upsert of that size is charged with the request.
    pub update_bytes: usize,
}

impl Plan {
    /// Parses a statement in a copy of its write's [`context`].
    pub fn parse(
        modify: &Modify,
        retry_id: Option<TransactionId>,
        mut context: Context,
    ) -> Result<Self> {
        let Modify { multi, returns, .. } = *modify;
        if multi && retry_id.is_some() {
            let message = "a retryable write cannot change more than one document per statement";
            return Err(Error::new(Code::INVALID_OPTIONS, message));
        }
        if multi && (modify.sort.is_some() || returns.is_some()) {
            return Err(Error::failed_to_parse("a sort or a returned document excludes multi"));
        }
        if let Action::Update { constants: Some(constants), .. } = &modify.action {
            for (name, value) in constants {
                context.set_variable(name, Some(value.to_value()));
            }
        }
        let mut matcher = Matcher::parse(&modify.filter, modify.collation.as_ref(), context)?;
        // A document is matched by the search, again under its lock, and before that by a probe.
        let seed = match &modify.step {
            Some(Step::Probe(ballot) | Step::Execute { ballot, .. }) => ballot.random,
            None => matcher.context.random(),
        };
        matcher.filter = matcher.filter.repeatable(seed, &matcher.context);
        let (update, upsert, update_bytes) = match &modify.action {
            Action::Update { update, array_filters, upsert, .. } => (
                Some(Update::parse(update.view(), array_filters, &matcher.context)?),
                *upsert,
                update.byte_len(),
            ),
            Action::Delete => (None, false, 0),
        };
        if multi && update.as_ref().is_some_and(Update::is_replacement) {
            return Err(Error::failed_to_parse("a replacement cannot be combined with multi"));
        }
        let sort = modify.sort.as_ref().map(Sort::parse_find).transpose()?.flatten();
        let parse = |fields| Projection::parse_find(fields, &modify.filter, &matcher.context);
        let projection = modify.fields.as_ref().map(parse).transpose()?.flatten();
        Ok(Self {
            matcher,
            update,
            sort,
            hints: modify.hint.clone().into(),
            required_rank: None,
            projection,
            shard_key: modify.shard_key.as_ref().map(ShardKey::parse).transpose()?,
            rank_max: match &modify.step {
                Some(Step::Execute { rank_max, .. }) => rank_max.clone(),
                _ => None,
            },
            within: modify.within.clone(),
            multi,
            upsert,
            returns,
            update_bytes,
        })
    }

    /// Returns the context of the statement.
    pub fn context(&self) -> &Context {
        &self.matcher.context
    }

    /// Whether the statement deletes its matches.
    #[must_use]
    pub fn is_delete(&self) -> bool {
        self.update.is_none()
    }

    /// Returns the statement's filter.
    pub fn filter(&self) -> &Filter {
        &self.matcher.filter
    }

    pub(crate) fn selection(&self) -> Query<'_> {
        self.matcher.query(self.sort.as_ref(), &self.hints)
    }

    /// Whether the statement changes only the match with the lowest [rank](Self::rank).
    #[must_use]
    pub fn is_ranked(&self) -> bool {
        self.sort.is_some() || !self.multi && self.filter().near().is_some()
    }

    /// Returns the sort key of a match, or `None` if the document does not match.
    pub fn rank(&self, document: &Document) -> Result<Option<Vec<u8>>> {
        let rank = match &self.sort {
            _ if !self.matcher.matches(document)? => return Ok(None),
            Some(sort) => Some(sort.key(document, self.context())?),
            None if self.is_ranked() => {
                self.filter().distance(document, self.context())?.map(key::encode)
            }
            None => return Ok(Some(Vec::new())),
        };
        Ok(rank.filter(|rank| self.rank_max.as_ref().is_none_or(|max| rank[..] <= max[..])))
    }

    /// Makes [`Plan::evaluate`] accept only a document that still has the rank it was chosen for.
    pub fn require_rank(&mut self, rank: Option<Vec<u8>>) {
        self.required_rank = rank;
    }

    /// The memory of the parsed statement and of its write's variables, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.matcher.context.reserved_bytes()
    }

    /// Sets the times that `$currentDate` writes.
    pub fn set_time(&mut self, now_ms: i64, time: CommitTime) {
        self.matcher.context.set_time(now_ms, time.into());
    }

    /// Evaluates the statement on the newest version of the document with `key`.
    pub fn evaluate(&self, key: &Bytes, document: &Document) -> Result<Verdict> {
        let is_match = match self.required_rank {
            Some(_) => self.rank(document)? == self.required_rank,
            None => self.matcher.matches(document)?,
        };
        let placed = || placement_key(self.shard_key.as_ref(), document);
        if !is_match
            || self.within.as_ref().is_some_and(|keys| !placed().is_ok_and(|it| keys.contains(&it)))
        {
            return Ok(Verdict::NoMatch);
        }
        self.check_projection(Image::Before, document)?;
        let Some(update) = &self.update else {
            return Ok(Verdict::Changed(Change {
                deleted_id: Some(doc! { "_id": id_of(document) }),
                ..Change::new(ChangeKind::Delete, key.clone())
            }));
        };
        let kind = if update.is_replacement() { ChangeKind::Replace } else { ChangeKind::Update };
        let updated = update.apply(document, &self.matcher.filter, &self.matcher.context)?;
        if let Some(updated) = &updated {
            self.shard_key
                .iter()
                .try_for_each(|key| key.check_update(document, &updated.document))?;
            self.check_projection(Image::After, &updated.document)?;
        }
        Ok(updated.map_or(Verdict::Unchanged, |updated| {
            Verdict::Changed(Change {
                document: Some(updated.document),
                description: updated.description,
                ..Change::new(kind, key.clone())
            })
        }))
    }

    /// Returns the insert of an upsert. It uses `new_id` if the statement determines no `_id`.
    pub fn upserted(&self, new_id: ObjectId) -> Result<Change> {
        let update = self.update.as_ref().ok_or_else(|| Error::bad_value("a delete cannot upsert"));
        let document = update?.upsert(&self.matcher.filter, new_id, &self.matcher.context)?;
        self.shard_key.iter().try_for_each(|key| key.check_upsert(self.filter(), &document))?;
        self.check_projection(Image::After, &document)?;
        insertion(document)
    }

    /// Fails if the statement returns this version, and its projection fails on it.
    fn check_projection(&self, image: Image, version: &Document) -> Result<()> {
        match self.projection.as_ref().filter(|_| self.returns == Some(image)) {
            Some(projection) => projection.apply(version, &self.matcher.context).map(drop),
            None => Ok(()),
        }
    }
}

/// Returns the change of an insert statement.
pub fn insert(
    document: &Document,
    new_id: impl FnOnce() -> ObjectId,
    time: Option<CommitTime>,
) -> Result<Change> {
    insertion(prepare_insert(document, new_id, time.map(Into::into))?)
}

fn insertion(document: Document) -> Result<Change> {
    let key = key::encode(id_of(&document));
    if key.len() > KEY_BYTES_MAX {
        let message = format!("the _id has {} bytes, and the limit is {KEY_BYTES_MAX}", key.len());
        return Err(Error::new(KEY_TOO_LONG, message));
    }
    Ok(Change { document: Some(document), ..Change::new(ChangeKind::Insert, key.into()) })
}

fn id_of(document: &Document) -> ValueRef<'_> {
    document.get("_id").unwrap_or(ValueRef::Null)
}

/// Returns the error for an insert whose `_id` exists. Drivers and applications parse its message.
#[must_use]
pub fn duplicate_key(namespace: &str, insert: &Change) -> Error {
    let key = doc! { "_id": insert.document.as_ref().map(id_of) };
    let message =
        format!("E11000 duplicate key error collection: {namespace} index: _id_ dup key: {key}");
    Error::new(Code::DUPLICATE_KEY, message)
        .with_details(doc! { "keyPattern": { "_id": 1 }, "keyValue": key })
}

/// Adds a change of a [`Modify`] to its outcome. The versions matter only if they are returned, and
/// `after` also for an upsert.
pub fn count_change(
    outcome: &mut Outcome,
    kind: ChangeKind,
    returns: Option<Image>,
    before: Option<&Document>,
    after: Option<&Document>,
) {
    outcome.count += 1;
    match kind {
        ChangeKind::Insert => outcome.upserted = after.map(|new| Box::new(id_of(new).detach())),
        ChangeKind::Update | ChangeKind::Replace => outcome.modified += 1,
        _ => {}
    }
    outcome.document = returns.and_then(|image| match image {
        Image::Before => before.cloned(),
        Image::After => after.cloned(),
    });
}

/// Collects the outcomes of a write in bounded memory.
#[derive(Debug, Default)]
pub struct Outcomes {
    all: Vec<Outcome>,
    error_bytes: usize,
    result_bytes: usize,
}

impl Outcomes {
    /// Size of the errors after which further ones keep only their code.
    const ERROR_BYTES_MAX: usize = 1 << 20;
    /// Size of the returned ids and documents after which further statements fail.
    const RESULT_BYTES_MAX: usize = 12 << 20;

    /// Fails if the response has no space for the result of another statement.
    pub fn check_space(&self) -> Result<()> {
        if self.result_bytes <= Self::RESULT_BYTES_MAX {
            return Ok(());
        }
        Err(Error::new(Code::BSON_OBJECT_TOO_LARGE, "the results of the write are too large"))
    }

    /// Adds the outcome of the next statement.
    pub fn push(&mut self, mut outcome: Outcome) {
        let size = |document: &Option<Document>| document.as_ref().map_or(0, Document::byte_len);
        if let Some(error) = &mut outcome.error {
            if self.error_bytes > Self::ERROR_BYTES_MAX {
                **error = Error::new(error.code, "");
            }
            self.error_bytes += error.message.len() + size(&error.details);
        }
        self.result_bytes += size(&outcome.document);
        self.result_bytes += outcome.upserted.as_ref().map_or(0, |id| id.byte_len());
        self.all.push(outcome);
    }

    /// Returns the outcomes.
    #[must_use]
    pub fn finish(self) -> Vec<Outcome> {
        self.all
    }
}
