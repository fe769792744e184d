//! Turns a command into a query that is ready to run.
//!
//! The command is parsed into a logical plan. Then `planning` finds the shards and their indexes,
//! and with that layout the plan is divided between shards and router.

use super::Queries;
use crate::{
    cursors::{Coverage, Cursor, Input, List, Position, Scope, WORKING_BYTES},
    error::{DocumentError, Result},
    parser::ReadOptions,
    target::{SHARDED_LIST, SYSTEM_PROFILE, Target, is_computed},
};
use millpond_bson::{
    ArrayRef, Document, ValueRef,
    key::{self, Direction},
};
use millpond_metadata::catalog::Namespace;
use millpond_query::{
    Context, Error, Fields, Filter, KeyRange, Pipeline,
    pipeline::{Find, IdSelection, Layout, LogicalPlan, Outline, ScanOrder, Sink, Source},
    plan::{self, Hint},
};
use millpond_resources::{Charge, evaluator::LARGE_STATEMENT_BYTES};
use millpond_shard::{CommitTime, ReadConcern};

/// Whether the shards must plan the reads of a query. Otherwise they follow from `_id`.
pub(super) fn needs_plan(plan: &LogicalPlan, context: &Context, options: &ReadOptions) -> bool {
    let (everything, hints) = (Filter::default(), &options.hints);
    let (filter, sort) = (plan.scan_filter().unwrap_or(&everything), plan.scan().sort.as_ref());
    let distinct = plan.scan().distinct.as_ref();
    options.explains
        || plan.vector_search().is_some()
        || plan.scan().sample.is_some()
        || !plan::Query { distinct, ..plan::Query::new(filter, sort, hints, context) }
            .needs_no_index()
}

/// A plan to which the rules were applied that do not depend on shards.
struct ParsedQuery {
    plan: LogicalPlan,
    context: Context,
    charge: Charge,
}

/// How a query gets its input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// The collection is missing, or no `_id` can match.
    #[default]
    Nothing,
    /// One `_id`.
    IdLookup,
    /// Ranges of `_id`.
    IdRanges,
    /// All documents.
    CollectionScan,
    /// Documents that are not stored.
    List,
    /// No documents, but the number that each shard keeps of them.
    Totals,
}

/// The plan of a query and, if it was executed, its counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explained {
    /// How the query gets its input.
    pub access: Access,
    /// The stages of the shard's plan, followed by those of the plans that it rejected.
    pub plans: Vec<Document>,
    /// Whether the order of the scan replaces a sort.
    pub sorted_by_scan: bool,
    /// The physical plan, with the counts of its stages. Requires [`ReadOptions::explains`].
    pub outline: Option<Document>,
    /// Documents read, also by subqueries.
    pub examined: u64,
    /// Index entries read, also by subqueries.
    pub keys: u64,
    /// Results.
    pub returned: u64,
}

/// A query that is parsed and planned, and has not started.
pub struct Query {
    pub(crate) namespace: String,
    pub(crate) cursor: Box<Cursor>,
    pub(crate) plan: Explained,
    pub(crate) outline: Option<Box<Outline>>,
    pub(crate) output: Option<Namespace>,
}

impl Query {
    /// The namespace of the query's cursor.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Gives the cursor another namespace, for a query that stands for the read of a collection.
    #[must_use]
    pub fn with_namespace(self, namespace: &Namespace) -> Self {
        Self { namespace: namespace.to_string(), ..self }
    }

    /// The collection that `$out` or `$merge` writes to, and creates if it is missing.
    #[must_use]
    pub fn output(&self) -> Option<&Namespace> {
        self.output.as_ref()
    }

    /// The source of the query's pipeline, if it has one.
    #[must_use]
    pub fn source(&self) -> Option<&Source> {
        self.cursor.pipeline().map(Pipeline::source)
    }

    /// Sets the input, for a source that only the protocol knows, such as `$currentOp`.
    pub fn feed(&mut self, list: List) {
        (self.cursor.input, self.plan.access) = (Input::List(list), Access::List);
    }

    /// The full names of the collections that the query watches, or joins at any depth.
    #[must_use]
    pub fn foreign_namespaces(&self) -> Vec<String> {
        self.cursor.foreign_namespaces()
    }

    /// Fails if the source needs an input that was not [fed](Self::feed).
    pub(super) fn check_input(&self) -> Result<()> {
        let is_stored = matches!(self.source(), None | Some(Source::Collection));
        if !is_stored && self.plan.access != Access::List {
            return Err(Error::unsupported("the first stage of this pipeline").into());
        }
        Ok(())
    }

    /// Divides a plan between the shards that this query reads and its cursor.
    fn with_plan(
        mut self,
        ParsedQuery { plan, context, charge }: ParsedQuery,
        layout: Layout,
        spec_bytes: usize,
        options: &ReadOptions,
    ) -> Result<Self> {
        let mut plan = options.rules.place(plan, layout, &context)?;
        self.outline = options.explains.then(|| Box::new(Outline::of(&plan)));
        match (&mut self.cursor.input, plan.merge.take()) {
            (Input::Shard(position), _) => {
                position.set_stages(&plan);
                let is_natural = matches!(layout.order, ScanOrder::Natural(_));
                if !is_natural || plan.scan.sort.is_none() {
                    position.set_dropped(plan.scan.skip);
                }
                self.cursor.order =
                    (!is_natural).then(|| layout.order.merge(&plan.scan, &context).into());
            }
            (Input::Shards(scatter), Some(order)) => {
                scatter.positions_mut().for_each(|it| it.set_stages(&plan));
                scatter.set_order(order);
            }
            _ => {}
        }
        self.cursor.set_charge(charge);
        let start = if options.explains { Pipeline::counting } else { Pipeline::new };
        self.through(start(plan, context), spec_bytes)
    }

    fn through(mut self, pipeline: Pipeline, spec_bytes: usize) -> Result<Self> {
        let database = self.namespace.split('.').next().unwrap_or_default().to_owned();
        let output =
            self.output.clone().filter(|_| matches!(pipeline.sink(), Some(Sink::Merge(_))));
        self.cursor.scope = Some(Box::new(Scope { database, output, joined_by_caller: None }));
        *self.cursor = self.cursor.through(pipeline, spec_bytes)?;
        Ok(self)
    }
}

impl Queries<'_> {
    /// Plans a find. A missing collection is empty.
    pub async fn find(
        self,
        namespace: &Namespace,
        find: &Find,
        options: &ReadOptions,
    ) -> Result<Query> {
        let target = self.metadata().resolve_for(namespace, options.concern).await?;
        if is_computed(namespace, target.as_ref()) {
            return Box::pin(self.find_in_view(namespace, find, options)).await;
        }
        let name = namespace.as_str().to_owned();
        let is_plain = options.is_plain() && target.as_ref().and_then(Target::collation).is_none();
        let has_one_owner = |range: &KeyRange| {
            let is_by_id = |it: &Target| {
                it.collection.shard_key().is_none()
                    && !it.collection.shards.has_former_key()
                    && range.as_point().is_some()
            };
            target.as_ref().is_none_or(|it| !it.is_sharded() || is_by_id(it))
        };
        if is_plain
            && !options.explains
            && options.distinct.is_none()
            && let Some(range) = exact_range(find).filter(has_one_owner)
        {
            return Ok(self.scan(name, target, vec![range], None, options));
        }
        let natural = natural_order(&find.sort);
        let hinted = match (&target, &options.hints.hint) {
            (Some(target), Some(hint @ (Hint::Name(_) | Hint::Pattern(_))))
                if find.sort.is_empty() =>
            {
                Box::pin(self.indexes().order_of(target, hint)).await?
            }
            _ => None,
        };
        // The copies keep the cursor from holding on to the whole request.
        let find = Find {
            filter: find.filter.detach(),
            sort: if natural.is_some() {
                Document::new()
            } else {
                hinted.unwrap_or_else(|| find.sort.detach())
            },
            projection: find.projection.detach(),
            ..*find
        };
        let specs =
            [&find.filter, &find.sort, &find.projection].into_iter().chain(&options.variables);
        let spec_bytes = specs.map(Document::byte_len).sum();
        let mut options = options.clone();
        if let Some(direction) = natural {
            options.hints.hint = Some(Hint::Natural(direction));
        }
        let outputs = options
            .outputs
            .take()
            .map_or(Fields::ALL, |names| names.into_iter().map(Into::into).collect());
        let values = options.distinct.take();
        let parse = move |context| {
            let plan = LogicalPlan::find(&find, &context)?.with_result_fields(outputs.clone());
            Ok((plan.with_result_values(values.clone()), context))
        };
        let mut parsed = self.parse_query(target.as_ref(), &options, parse).await?;
        let (query, layout) =
            self.scan_for(&mut parsed.plan, &parsed.context, name, target, &options).await?;
        let query = if natural.is_some() { query.in_natural_order() } else { query };
        query.with_plan(parsed, layout, spec_bytes, &options)
    }

    /// Plans an aggregation of a collection or, without one, of a source such as `$documents`.
    pub async fn aggregate(
        self,
        database: &str,
        namespace: Option<&Namespace>,
        stages: ArrayRef<'_>,
        options: &ReadOptions,
    ) -> Result<Query> {
        let (name, target) = match namespace {
            Some(namespace) => (
                namespace.to_string(),
                self.metadata().resolve_for(namespace, options.concern).await?,
            ),
            None => (format!("{database}.$cmd.aggregate"), None),
        };
        let is_view = target.as_ref().is_some_and(Target::is_view);
        if let Some(view) = target.as_ref().filter(|_| is_view && !takes_view_itself(stages)) {
            return Box::pin(self.aggregate_view(view, stages, options)).await;
        }
        let lists_views = namespace.is_some_and(|name| is_computed(name, target.as_ref()));
        let copy = stages.to_array().detach();
        let collection = namespace.map(|namespace| namespace.collection().to_owned());
        let parse = move |context: Context| {
            let context = context.with_collection(collection.clone());
            Ok((LogicalPlan::aggregate(copy.view(), &context)?, context))
        };
        let mut parsed = self.parse_query(target.as_ref(), options, parse).await?;
        let ParsedQuery { plan, context, .. } = &mut parsed;
        let source = plan.source().clone();
        source.check_namespace(database, namespace.is_some())?;
        let output = output_of(plan, database)?;
        let (mut query, layout) = if matches!(source, Source::Collection) {
            let mut options = options.clone();
            let merges_into_source =
                matches!(plan.sink(), Some(Sink::Merge(_))) && output.as_ref() == namespace;
            let writes_behind_scan =
                || plan.keeps_ids() && !plan.has_joins() && !needs_plan(plan, context, &options);
            if merges_into_source
                && !writes_behind_scan()
                && self.snapshot_time(options.concern).is_none()
            {
                // The scan would meet the pipeline's own results, possibly for ever.
                options.concern = ReadConcern::Snapshot;
            }
            self.scan_for(plan, context, name, target, &options).await?
        } else {
            (self.scan(name, None, Vec::new(), None, options), Layout::UNSTORED)
        };
        query.output = output;
        let spec_bytes =
            stages.byte_len() + options.variables.as_ref().map_or(0, Document::byte_len);
        let mut query = query.with_plan(parsed, layout, spec_bytes, options)?;
        match (source, namespace) {
            (Source::CollStats(wanted), Some(of)) => {
                query.feed(self.statistics().collection_stats(of, &wanted).await?)
            }
            (Source::SearchIndexes(name), Some(of)) => {
                query.feed(self.indexes().list_search_indexes(of, name.as_deref()).await?)
            }
            (Source::IndexStats, Some(of)) => query.feed(self.statistics().index_stats(of).await?),
            (Source::Collection, Some(name)) if lists_views && name.as_str() == SHARDED_LIST => {
                query.feed(self.namespaces().sharded_collections().await?)
            }
            (Source::Collection, Some(of)) if lists_views && of.collection() == SYSTEM_PROFILE => {
                let mut entries = options.profile.as_deref().unwrap_or_default().to_vec();
                if options.hints.hint == Some(Hint::Natural(Direction::Descending)) {
                    entries.reverse();
                }
                query.feed(entries.into());
            }
            (Source::Collection, _) if lists_views => {
                query.feed(self.view_definitions(database).await?)
            }
            (Source::ChangeStream(_), Some(of)) if is_view => {
                return Err(DocumentError::of_view(of));
            }
            (Source::ChangeStream(_), _) if options.explains => {
                return Err(Error::unsupported("explaining a change stream").into());
            }
            (Source::ChangeStream(wanted), _) => {
                let coverage = Coverage::new(database, namespace, wanted.is_cluster_wide)?;
                let stream = self
                    .until_deadline(self.change_streams().open_stream(wanted, coverage))
                    .await?;
                (query.cursor.input, query.plan.access) =
                    (Input::Changes(stream.into()), Access::List);
                query.cursor.awaits_data = true;
            }
            (Source::Documents | Source::RankFusion, _) => query.plan.access = Access::List,
            _ => {}
        }
        Ok(query)
    }

    /// Plans an aggregation of the documents of a list. It joins the collections of `database`.
    pub async fn aggregate_list(
        self,
        database: &str,
        stages: ArrayRef<'_>,
        list: List,
    ) -> Result<Query> {
        let (options, copy) = (ReadOptions::default(), stages.to_array());
        let mut query =
            self.scan(format!("{database}.$cmd.aggregate"), None, Vec::new(), None, &options);
        query.feed(list);
        let parse = move |context| Pipeline::parse(copy.view(), context);
        query.through(self.parser().parse(None, &options, parse).await?, stages.byte_len())
    }

    /// Plans a query for the documents of a list that match a filter.
    pub async fn list(
        self,
        cursor_namespace: String,
        list: List,
        filter: &Document,
    ) -> Result<Query> {
        let options = ReadOptions::default();
        let mut query = self.scan(cursor_namespace, None, Vec::new(), None, &options);
        query.feed(list);
        let find = Find { filter: filter.detach(), ..Find::default() };
        let parse = move |context| Pipeline::find(&find, context);
        query.through(self.parser().parse(None, &options, parse).await?, filter.byte_len())
    }

    /// Parses a query. A large one that finds no memory is dropped, and parsed again after the wait.
    async fn parse_query(
        self,
        target: Option<&Target>,
        options: &ReadOptions,
        parse: impl Fn(Context) -> millpond_query::Result<(LogicalPlan, Context)>
        + Clone
        + Send
        + 'static,
    ) -> Result<ParsedQuery> {
        let rules = options.rules;
        // The rules can be costly, as for a long `$in`, so they move to the pool with the parsing.
        let parse = move |context| {
            let (plan, context) = parse(context)?;
            Ok((rules.optimize(plan, &context)?, context))
        };
        let mut charge = self.charge();
        loop {
            let (plan, context) = self.parser().parse(target, options, parse.clone()).await?;
            // The shard parses the filter too.
            let bytes = 2 * context.reserved_bytes() + plan.memory_bytes();
            let is_small = bytes < LARGE_STATEMENT_BYTES || options.enclosing.is_some();
            let bytes = bytes + if plan.is_buffering() { 2 * WORKING_BYTES } else { 0 };
            if is_small || charge.try_admit(bytes) {
                return Ok(ParsedQuery { plan, context, charge });
            }
            drop((plan, context));
            let admitted = async {
                charge.admit(bytes).await;
                Ok(())
            };
            self.until_deadline(admitted).await?;
        }
    }

    /// Returns the time of a snapshot read; the current one unless the caller has chosen it.
    pub(crate) fn snapshot_time(self, concern: ReadConcern) -> Option<CommitTime> {
        match concern {
            ReadConcern::Snapshot => Some(self.cluster().cluster_time()),
            ReadConcern::At(time) => Some(time),
            _ => None,
        }
    }

    /// Plans a query that returns the documents in `ranges` as they are.
    pub(crate) fn scan(
        self,
        namespace: String,
        target: Option<Target>,
        ranges: Vec<KeyRange>,
        order: Option<Direction>,
        options: &ReadOptions,
    ) -> Query {
        let direction = match (order, &options.hints.hint) {
            (Some(direction), _) | (None, &Some(Hint::Natural(direction))) => direction,
            _ => Direction::Ascending,
        };
        let access = if target.is_some() { access_to(&ranges) } else { Access::Nothing };
        let plan = Explained { access, sorted_by_scan: order.is_some(), ..Explained::default() };
        let input = target.map_or(Input::Nothing, |target| {
            let shard = target.owner_of(ranges.first().map_or(&[], |it| &it.start));
            let collection = target.collection;
            Input::Shard(Position::new(collection, shard, ranges, direction, options.concern))
        });
        let mut cursor = Box::new(Cursor::new(input, self.charge()));
        cursor.concern = options.concern;
        cursor.snapshot = self.snapshot_time(options.concern);
        let query = Query { namespace, cursor, plan, outline: None, output: None };
        let is_natural = access == Access::CollectionScan && order.is_none();
        if is_natural { query.in_natural_order() } else { query }
    }
}

/// Returns the range whose documents are exactly the result, for the two finds that need no
/// pipeline: that of one `_id`, and that of everything.
fn exact_range(find: &Find) -> Option<KeyRange> {
    use ValueRef::{Binary, Int32, Int64, ObjectId, String};
    if !find.sort.is_empty() || !find.projection.is_empty() || find.skip > 0 {
        return None;
    }
    let mut fields = find.filter.iter();
    match (fields.next(), fields.next()) {
        (None, _) => find.limit.is_none().then(KeyRange::all),
        (
            Some((name, id @ (ObjectId(_) | String(_) | Int32(_) | Int64(_) | Binary { .. }))),
            None,
        ) => (name == "_id" && find.limit != Some(0)).then(|| KeyRange::point(key::encode(id))),
        _ => None,
    }
}

/// Recognises `{$natural: ±1}`: the order of the keys, which no collation changes.
pub(super) fn natural_order(sort: &Document) -> Option<Direction> {
    match sort.get("$natural").filter(|_| sort.len() == 1)?.as_i32()? {
        1 => Some(Direction::Ascending),
        -1 => Some(Direction::Descending),
        _ => None,
    }
}

/// Whether a pipeline begins with a stage that does not take the documents of a view as input.
fn takes_view_itself(stages: ArrayRef<'_>) -> bool {
    let first = stages.get(0).and_then(|stage| stage.as_document()?.first());
    first.is_some_and(|(name, _)| {
        ["$collStats", "$rankFusion", "$changeStream"].iter().any(|it| name == *it)
    })
}

fn output_of(plan: &LogicalPlan, database: &str) -> Result<Option<Namespace>> {
    let Some(into) = plan.sink().map(Sink::target) else { return Ok(None) };
    Ok(Some(Namespace::new(into.database.as_deref().unwrap_or(database), &into.collection)?))
}

fn access_to(ranges: &[KeyRange]) -> Access {
    match IdSelection::of(ranges) {
        IdSelection::Nothing => Access::Nothing,
        IdSelection::One => Access::IdLookup,
        IdSelection::Ranges => Access::IdRanges,
        IdSelection::All => Access::CollectionScan,
    }
}

impl Queries<'_> {
    /// Returns the few documents of an internal collection that match, as of now.
    pub async fn read_stored(
        self,
        namespace: &Namespace,
        filter: Document,
    ) -> Result<Vec<Document>> {
        let (find, mut all) = (Find { filter, ..Find::default() }, Vec::new());
        let options = ReadOptions { concern: ReadConcern::Linearizable, ..ReadOptions::default() };
        let add = async |stored: &Document| {
            all.push(stored.clone());
            Ok(())
        };
        self.for_each(self.find(namespace, &find, &options).await?, add).await?;
        Ok(all)
    }
}
