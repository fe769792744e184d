//! A [`PhysicalPlan`] as a document, for `explain` and for golden tests.

use millpond_bson::{Document, DocumentBuilder, Number, Str, Value, doc, key::Direction};

use super::{
    counts::{StageCounts, Work},
    logical::{IdSelection, LogicalStage, ScanPlan},
    physical::{MergeOrder, PhysicalPlan},
    source::Source,
    stage::Stage,
};

/// A larger argument is replaced by its size, so that the reply to `explain` stays a document.
const SHOWN_BYTES_MAX: usize = 4 << 10;

/// The description of a plan. It outlives the plan, which its execution consumes.
#[derive(Clone, Debug)]
pub struct Outline {
    rules: Vec<&'static str>,
    /// `None` unless the source is a collection.
    scan: Option<Document>,
    at_shard: Vec<Document>,
    merge: Option<Document>,
    at_router: Vec<Document>,
}

/// What the parts of a plan have done.
#[derive(Clone, Debug, Default)]
pub struct PlanCounts {
    /// The reads of all shards.
    pub scan: Work,
    /// The results of each stage of [`PhysicalPlan::at_shard`], at all shards together.
    pub at_shard: Vec<u64>,
    /// One for each stage of [`PhysicalPlan::at_router`].
    pub at_router: Vec<StageCounts>,
}

impl Outline {
    /// Describes a plan.
    pub fn of(plan: &PhysicalPlan) -> Self {
        let at_shard = plan.at_shard.iter().flat_map(|it| &it.stages).filter_map(Document::first);
        Self {
            rules: plan.applied.clone(),
            scan: (plan.source == Source::Collection).then(|| describe_scan(&plan.scan)),
            at_shard: at_shard.map(|(name, it)| doc! {(name): shown(it.to_value())}).collect(),
            merge: plan.merge.as_ref().map(describe_merge),
            at_router: plan.at_router.iter().map(describe_stage).collect(),
        }
    }

    /// Returns the description, with the `counts` of an execution beside each part.
    pub fn to_document(&self, counts: Option<&PlanCounts>) -> Document {
        let at_shard = self.at_shard.iter().enumerate().map(|(index, stage)| {
            let returned = counts.map(|all| all.at_shard.get(index).copied().unwrap_or(0));
            joined(stage, returned.map(|returned| doc! {"nReturned": number(returned)}))
        });
        let at_router = self.at_router.iter().enumerate().map(|(index, stage)| {
            joined(stage, counts.and_then(|all| all.at_router.get(index)).map(describe_counts))
        });
        let reads = counts.map(|all| describe_reads(all.scan));
        let mut all = DocumentBuilder::new();
        all.append("rules", self.rules.clone())
            .append_some("scan", self.scan.as_ref().map(|scan| joined(scan, reads)))
            .append("atShard", at_shard.collect::<Vec<_>>())
            .append_some("merge", self.merge.as_ref())
            .append("atRouter", at_router.collect::<Vec<_>>());
        all.finish()
    }
}

fn describe_scan(scan: &ScanPlan) -> Document {
    let ids = match scan.ids {
        IdSelection::Nothing => "none",
        IdSelection::One => "one",
        IdSelection::Ranges => "ranges",
        IdSelection::All => "all",
    };
    let names = |names: &[Str]| shown(Vec::from_iter(names.iter().map(Str::view)).into());
    let filter = (!scan.filter.is_empty()).then(|| shown(scan.filter.clone().into()));
    let mut fields = DocumentBuilder::new();
    fields
        .append("ids", ids)
        .append_some("filter", filter)
        .append_some("sort", scan.sort.as_ref().map(|sort| shown(sort.to_spec().into())))
        .append_some("limit", scan.limit.map(number))
        .append_some("skip", (scan.skip > 0).then(|| number(scan.skip)))
        .append_some("distinct", scan.distinct.as_ref().map(|path| shown(path.to_string().into())))
        .append_some("sample", scan.sample.map(number))
        .append_some("fields", scan.fields.names().map(names));
    fields.finish()
}

fn describe_merge(order: &MergeOrder) -> Document {
    let sign = |direction| if direction == Direction::Ascending { 1 } else { -1 };
    match order {
        MergeOrder::Any => doc! {},
        MergeOrder::Natural(direction) => doc! {"$natural": sign(*direction)},
        MergeOrder::Id(direction) => doc! {"_id": sign(*direction)},
        MergeOrder::Sort(sort, _) => sort.to_spec(),
    }
}

/// Returns the text of a stage, and what rules have changed in its operators.
fn describe_stage(stage: &LogicalStage) -> Document {
    let mut fields = DocumentBuilder::new();
    fields.append(stage.name.view(), shown(stage.argument.clone()));
    for operator in &stage.operators {
        match operator {
            Stage::Sort(_, sorter) if sorter.count_max() < u64::MAX => {
                fields.append("limit", number(sorter.count_max()));
            }
            Stage::Join(join) if join.unwinds() => _ = fields.append("unwinds", true),
            _ => {}
        }
    }
    fields.finish()
}

fn describe_counts(StageCounts { returned, subqueries }: &StageCounts) -> Document {
    let started = doc! {
        "count": number(subqueries.subqueries),
        "collectionScans": number(subqueries.collection_scans),
    };
    let reads = doc! {"subqueries": joined(&started, Some(describe_reads(*subqueries)))};
    joined(&doc! {"nReturned": number(*returned)}, (subqueries.subqueries > 0).then_some(reads))
}

fn describe_reads(work: Work) -> Document {
    doc! {"keysExamined": number(work.keys), "docsExamined": number(work.documents)}
}

fn joined(first: &Document, second: Option<Document>) -> Document {
    let mut fields = DocumentBuilder::new();
    fields.append_all(first).append_all(&second.unwrap_or_default());
    fields.finish()
}

fn shown(argument: Value) -> Value {
    match argument.byte_len() {
        ..=SHOWN_BYTES_MAX => argument,
        bytes => format!("({bytes} bytes)").into(),
    }
}

fn number(count: u64) -> Number {
    Number::narrowest(i64::try_from(count).unwrap_or(i64::MAX))
}
