//! Parses the specification of a read, in the context of its collection.

use crate::{
    error::{DocumentError, Result},
    indexes::Indexes,
    op::component,
    target::Target,
};
use millpond_bson::{Document, Timestamp};
use millpond_query::{Code, Collator, Context, Path, bind_variables, pipeline::Rules, plan::Hints};
use millpond_runtime::Rt;
use millpond_shard::ReadConcern;
use std::sync::Arc;

/// Options of every read.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// The collation, instead of the collection's.
    pub collation: Option<Document>,
    /// The command's `let`.
    pub variables: Option<Document>,
    /// The state to read.
    pub concern: ReadConcern,
    /// What the client prescribes of the plan.
    pub hints: Hints,
    /// The top-level fields that the caller of a find without a projection reads; `None` for all.
    pub outputs: Option<Vec<String>>,
    /// The path whose different values are all that such a caller reads.
    pub distinct: Option<Path>,
    /// Whether the query is for [`crate::Queries::explain`].
    pub explains: bool,
    /// The rules that may rewrite the query.
    pub rules: Rules,
    /// Whether sorts and groups fail instead of using temporary files.
    pub forbids_disk_use: bool,
    /// The enclosing pipeline, if this is a subquery.
    pub enclosing: Option<Enclosing>,
    /// The documents of `system.profile`, the oldest first. Only the protocol knows them.
    pub profile: Option<Arc<[Document]>>,
}

/// What a subquery takes from the context of the enclosing pipeline.
#[derive(Clone, Copy, Debug)]
pub struct Enclosing {
    now_ms: i64,
    time: Timestamp,
    /// The number of pipelines around the subquery.
    pub(crate) nesting: u8,
}

impl Enclosing {
    pub(crate) fn of(context: &Context) -> Self {
        let nesting = context.nesting() + 1;
        Self { now_ms: context.now_ms(), time: context.cluster_time(), nesting }
    }
}

impl ReadOptions {
    /// The collation in force: that of the command, or else that of the collection.
    pub(crate) fn collation_in(&self, target: Option<&Target>) -> Option<Document> {
        let own = self.collation.as_ref().filter(|spec| !spec.is_empty()).map(Document::detach);
        own.or_else(|| target?.collation())
    }

    /// Whether the client has given no option that must be parsed or planned.
    pub(crate) fn is_plain(&self) -> bool {
        self.collation.is_none() && self.variables.is_none() && self.hints == Hints::default()
    }
}

component! {
    /// The parser of filters, pipelines and other specifications.
    pub struct Parser uses { indexes: Indexes }
}

impl Parser<'_> {
    /// Makes the context of a read, and parses its specification with it. Only a search needs the
    /// collection's indexes for that.
    pub async fn parse<T: Send + 'static>(
        self,
        target: Option<&Target>,
        options: &ReadOptions,
        parse: impl Fn(Context) -> millpond_query::Result<T> + Clone + Send + 'static,
    ) -> Result<T> {
        match self.parse_once(target, options, parse.clone()).await {
            Err(DocumentError::Failed(error)) if error.code == Code::INDEX_NOT_FOUND => {}
            result => return result,
        }
        let indexes = Some(Box::pin(self.indexes().search_indexes(target)).await?);
        let parse = move |context: Context| parse(context.with_search_indexes(indexes.clone()));
        Box::pin(self.parse_once(target, options, parse)).await
    }

    async fn parse_once<T: Send + 'static>(
        self,
        target: Option<&Target>,
        options: &ReadOptions,
        parse: impl Fn(Context) -> millpond_query::Result<T> + Send + 'static,
    ) -> Result<T> {
        let collation = options.collation_in(target);
        let variables = options.variables.as_ref().map(Document::detach);
        let router = self.router;
        let Enclosing { now_ms, time, nesting } = options.enclosing.unwrap_or_else(|| Enclosing {
            now_ms: router.cluster().record_ms(),
            time: router.cluster().cluster_time().into(),
            nesting: 0,
        });
        let (allows_disk_use, seed) = (!options.forbids_disk_use, router.rt.rand());
        let job = move |effort| {
            let collator = collation.as_ref().map(Collator::parse).transpose()?.flatten();
            let mut context = Context::new(now_ms, time, seed)
                .with_collator(collator)
                .with_nesting(nesting)
                .with_disk_use(allows_disk_use);
            context.set_effort(effort);
            if let Some(variables) = &variables {
                bind_variables(variables, &mut context)?;
            }
            parse(context)
        };
        self.until_deadline(async { Ok(router.evaluator().parse(job).await?) }).await
    }
}
