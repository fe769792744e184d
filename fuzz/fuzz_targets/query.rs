//! Fuzzes filters, sorts, projections, updates and pipelines on one document.
//!
//! The input is `{document, collation, filter, sort, projection, update, arrayFilters, pipeline}`,
//! as Extended JSON or BSON. Every field is optional.
#![no_main]

use libfuzzer_sys::fuzz_target;
use millpond_bson::{Document, DocumentRef, ObjectId, Timestamp, ValueRef, json, key};
use millpond_query::{
    Collator, Context, Filter, Pipeline, Projection, Result, Sort, Update, pipeline::Step,
    prepare_insert,
};

const NEW_ID: ObjectId = ObjectId([1; 12]);
const PIPELINE_STEPS_MAX: usize = 100;

fuzz_target!(|data: &[u8]| {
    let text = str::from_utf8(data).unwrap_or_default();
    if let Ok(input) = json::parse_document(text).or_else(|_| Document::from_bytes(data.to_vec())) {
        let _ = run(&input);
    }
});

fn run(input: &Document) -> Result<()> {
    let part = |name| as_document(input.get(name).unwrap_or_default());
    let context = Context::default().with_collator(Collator::parse(&part("collation"))?);
    let document = stored(&part("document"))?;
    let filter = Filter::parse(&part("filter"), &context)?;
    if filter.matches(&document, &context)? {
        let ranges = filter.id_ranges(&context)?;
        assert!(ranges.iter().any(|range| range.contains(&id_key(&document))));
    }
    if let Some(sort) = Sort::parse_find(&part("sort"))? {
        sort.key(&document, &context)?;
    }
    if let Some(projection) =
        Projection::parse_find(&part("projection"), &part("filter"), &context)?
    {
        let projected = projection.apply(&document, &context)?;
        let checked = DocumentRef::from_bytes(projected.as_bytes());
        assert!(!matches!(checked, Err(millpond_bson::Error::Malformed { .. })));
    }
    let _ = update(input, &document, &filter, &context);
    aggregate(input, &document, context)
}

/// Asserts that an update keeps the `_id` and gives a document that can be stored.
fn update(input: &Document, old: &Document, filter: &Filter, context: &Context) -> Result<()> {
    let filters = input.get("arrayFilters").and_then(ValueRef::as_array).unwrap_or_default();
    let filters: Vec<_> = filters.iter().map(as_document).collect();
    let update = Update::parse(input.get("update").unwrap_or_default(), &filters, context)?;
    let updated = update.apply(old, filter, context)?.map(|updated| updated.document);
    assert!(updated.iter().all(|new| new != old && id_key(new) == id_key(old)));
    for new in updated.into_iter().chain(update.upsert(filter, NEW_ID, context)) {
        DocumentRef::from_bytes(new.as_bytes()).expect("the result is BSON");
        assert_eq!(stored(&new), Ok(new));
    }
    Ok(())
}

fn aggregate(input: &Document, document: &Document, context: Context) -> Result<()> {
    let stages = input.get("pipeline").and_then(ValueRef::as_array).unwrap_or_default();
    let mut pipeline = Pipeline::parse(stages, context)?;
    for _ in 0..PIPELINE_STEPS_MAX {
        match pipeline.step()? {
            Step::Document(output) => assert!(DocumentRef::from_bytes(output.as_bytes()).is_ok()),
            Step::NeedsInput => {
                pipeline.push(document.clone());
                pipeline.push(input.clone());
                pipeline.finish();
            }
            Step::Yield => {}
            Step::Request | Step::Done => break,
        }
    }
    Ok(())
}

fn as_document(value: ValueRef<'_>) -> Document {
    value.as_document().unwrap_or_default().to_document()
}

fn stored(document: &Document) -> Result<Document> {
    prepare_insert(document, || NEW_ID, Some(Timestamp::default()))
}

fn id_key(document: &Document) -> Vec<u8> {
    key::encode(document.get("_id").expect("a stored document has an _id"))
}
