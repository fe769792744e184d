//! Nested pipelines. They are checked with the statement, and parsed again for each execution.

use std::collections::VecDeque;

use millpond_bson::{Array, ArrayRef, Document, DocumentBuilder, Str, Value, ValueRef, doc};

use crate::{
    Code, Context, Result,
    dependencies::Uses,
    error::fail,
    expression::writer::COPY_BYTES_PER_STEP,
    pipeline::{options, source::Source},
    request::{Channel, Subquery},
};

/// First stages that search the collection, and that no filter may precede.
const SEARCH_STAGES: [&str; 3] = ["$rankFusion", "$search", "$vectorSearch"];

/// Parses the stages of a nested pipeline, without running them.
pub(in crate::pipeline) type Check = fn(ArrayRef<'_>, &Context) -> Result<Checked>;

/// The result of a [`Check`].
pub(in crate::pipeline) struct Checked {
    pub(in crate::pipeline) source: Source,
    /// The stages, with their conditions as early as possible.
    pub(in crate::pipeline) stages: Array,
}

/// The collection and the stages of a nested pipeline.
#[derive(Debug)]
pub(super) struct Nested {
    /// `None` if the first stage is `$documents`.
    pub(super) collection: Option<String>,
    pub(super) stages: Array,
    /// Whether the stages begin with the documents of the collection.
    pub(super) reads_collection: bool,
    pub(super) uses: Uses,
}

impl Nested {
    /// Checks the pipeline of the stage `owner`, which defines the variables `names`.
    pub(super) fn parse(
        owner: &str,
        collection: Option<&str>,
        stages: ArrayRef<'_>,
        names: &[Str],
        check: Check,
        context: &Context,
    ) -> Result<Self> {
        if let Some(name) = collection {
            if name.is_empty() || name.starts_with('.') || name.contains('\0') {
                fail!(Code::INVALID_NAMESPACE, "{owner} names the invalid collection '{name}'");
            }
            context.reserve(3 * (size_of::<String>() + name.len()))?;
            context.mailbox().add_collection(name);
        }
        for (name, _) in options::stages(stages)? {
            let code = match (name.as_bytes(), owner) {
                (b"$out" | b"$merge" | b"$changeStream", "$unionWith") => 31441,
                (b"$out" | b"$merge", _) => 51047,
                (b"$vectorSearch", "$lookup") => 51047,
                (b"$changeStream", _) => 40573,
                (b"$listSessions", _) => Code::INVALID_NAMESPACE.0,
                _ => continue,
            };
            fail!(code, "{name} is not allowed in the pipeline of {owner}");
        }
        let inner = context.for_checking(names)?;
        let Checked { source, stages: rewritten } = check(stages, &inner)?;
        context.note(inner.uses() | Uses::ROUTER);
        context.charge(inner.work_done() as usize)?;
        context.reserve(inner.reserved_bytes())?;
        source.check_namespace("", collection.is_some())?;
        let first = stages.get(0).and_then(ValueRef::as_document).unwrap_or_default();
        let is_search = SEARCH_STAGES.iter().any(|name| first.contains_key(name));
        Ok(Self {
            collection: collection.map(Into::into),
            stages: rewritten,
            uses: inner.uses(),
            reads_collection: source == Source::Collection && !is_search,
        })
    }

    /// Returns the execution of these stages as they are.
    pub(super) fn subquery(&self, variables: Document) -> Subquery {
        Subquery { collection: self.collection.clone(), stages: self.stages.clone(), variables }
    }
}

/// Returns whether `stages` is an array that begins with `$documents`.
pub(super) fn has_own_documents(stages: Option<ValueRef<'_>>) -> bool {
    let first = stages.and_then(|stages| stages.as_array()?.get(0)?.as_document());
    first.is_some_and(|stage| stage.contains_key("$documents"))
}

/// Returns the `let` of a subquery: the variables of `context`, then `own`, which hide them.
pub(in crate::pipeline) fn variables(
    own: &[(&Str, Option<Value>)],
    context: &Context,
) -> Result<Document> {
    let own = own.iter().map(|(name, value)| (name.as_bytes(), value.as_ref()));
    let mut all = DocumentBuilder::new();
    for (name, value) in context.variables().chain(own) {
        let bytes = name.len() + value.map_or(0, Value::byte_len);
        context.charge(4 + bytes / COPY_BYTES_PER_STEP)?;
        context.allocate(bytes)?;
        match value {
            Some(value) => all.append(name, doc! {"$literal": value}),
            None => all.append(name, "$$REMOVE"),
        };
    }
    Ok(all.finish())
}

/// The unread results of a subquery.
#[derive(Debug)]
pub(in crate::pipeline) struct Results {
    channel: Channel,
    /// The subquery, until its first page has arrived.
    unsent: Option<Subquery>,
    page: VecDeque<Document>,
    page_bytes: usize,
    has_more: bool,
    is_scan: bool,
}

impl Results {
    pub(in crate::pipeline) fn new(context: &Context) -> Self {
        Self {
            channel: context.mailbox().channel(),
            unsent: None,
            page: VecDeque::new(),
            page_bytes: 0,
            has_more: false,
            is_scan: false,
        }
    }

    /// Replaces the results with those of `subquery`.
    pub(in crate::pipeline) fn open(&mut self, subquery: Subquery) {
        self.set(Vec::new());
        (self.unsent, self.has_more) = (Some(subquery), true);
    }

    /// Replaces the results with documents whose memory has another owner.
    pub(super) fn set(&mut self, documents: Vec<Document>) {
        self.page_bytes = size_of_val(documents.as_slice());
        (self.page, self.has_more, self.is_scan) = (documents.into(), false, false);
    }

    /// Returns the next result, and keeps it until [`advance`](Self::advance).
    pub(in crate::pipeline) fn peek(&mut self, context: &Context) -> Result<Option<Document>> {
        context.pause_if_due()?;
        while self.page.is_empty() && self.has_more {
            let page = self.channel.page(self.unsent.as_ref())?;
            let bytes = page.documents.iter().map(Document::byte_len).sum::<usize>();
            self.set(page.documents);
            self.page_bytes += bytes;
            (self.unsent, self.has_more, self.is_scan) = (None, page.has_more, page.is_scan);
        }
        Ok(self.page.front().cloned())
    }

    pub(in crate::pipeline) fn advance(&mut self) {
        self.page.pop_front();
        if self.page.is_empty() {
            (self.page, self.page_bytes) = (VecDeque::new(), 0);
        }
    }

    /// Returns whether the subquery reads its whole collection.
    pub(super) fn is_scan(&self) -> bool {
        self.is_scan
    }

    /// Returns the memory of the page. The caller of the pipeline accounts for the subquery.
    pub(in crate::pipeline) fn memory_bytes(&self) -> usize {
        self.page_bytes
    }
}
