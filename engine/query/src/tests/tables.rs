//! Runs the files in `cases`. A line holds values in Extended JSON, with unquoted names.

use millpond_bson::{Array, Document, ObjectId, Timestamp, Value, ValueRef, array, doc, json};

use crate::*;

/// The values of one line. Those that are left out are empty.
struct Case(Array);

impl Case {
    fn value(&self, column: usize) -> ValueRef<'_> {
        self.0.get(column).unwrap_or_default()
    }

    fn text(&self, column: usize) -> &str {
        self.value(column).as_str().unwrap_or_default()
    }

    fn document(&self, column: usize) -> Document {
        self.value(column).as_document().unwrap_or_default().to_document()
    }

    fn documents(&self, column: usize) -> Vec<Document> {
        let items = self.value(column).as_array().unwrap_or_default();
        items.iter().map(|item| item.as_document().expect("a document").to_document()).collect()
    }

    /// Returns the items of two columns that `accepts` selects.
    fn select(&self, columns: [usize; 2], accepts: impl Fn(ValueRef<'_>) -> Result<bool>) -> Array {
        let items = columns.into_iter().flat_map(|at| self.value(at).as_array().expect("an array"));
        items.filter(|item| accepts(*item).expect("the evaluation succeeds")).collect()
    }

    fn update(&self, filter: &Filter, context: &Context) -> Result<Option<Updated>> {
        let fields = doc! {"_id": 0}.iter().chain(&self.document(1)).collect();
        Update::parse(self.value(0), &self.documents(4), context)?.apply(&fields, filter, context)
    }
}

/// Asserts for each line that the result of `run`, or its error code, is in column `expected`.
fn check<T: Into<Value>>(table: &str, expected: usize, run: fn(&Case, Context) -> Result<T>) {
    let names = regex::Regex::new(r"(\{|, )([0-9A-Za-z_$.\[\]]+): ").expect("a valid pattern");
    let mut failures = String::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let values = json::parse(&format!("[{}]", names.replace_all(line, r#"$1"$2": "#)));
        let case = Case(values.expect(line).as_array().expect(line).to_array());
        let context = Context::new(7000, Timestamp { seconds: 7, increment: 1 }, 0);
        let result = run(&case, context).map(Into::into);
        let actual: Value = result.clone().unwrap_or_else(|error| error.code.0.into());
        if actual.view() != case.value(expected) {
            failures += &format!("\n{line}\n  gave {result:?}");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn filters_select_documents() {
    check(include_str!("cases/filter.txt"), 1, |case, context| {
        let context = context.with_collator(Collator::parse(&case.document(3))?);
        let filter = Filter::parse(&case.document(0), &context)?;
        Ok(case.select([1, 2], |item| {
            filter.matches(&item.as_document().expect("a document").to_document(), &context)
        }))
    });
}

#[test]
fn invalid_and_unsupported_specifications_are_refused() {
    check(include_str!("cases/refused.txt"), 2, |case, context| match case.text(0) {
        "filter" => Filter::parse(&case.document(1), &context).map(|_| true),
        "sort" => Sort::parse_find(&case.document(1)).map(|_| true),
        _ => Collator::parse(&case.document(1)).map(|_| true),
    });
}

#[test]
fn patterns_match_as_in_pcre() {
    check(include_str!("cases/pattern.txt"), 2, |case, context| {
        let pattern = Pattern::new(case.text(0).as_bytes(), case.text(1).as_bytes(), &context)?;
        Ok(case.select([2, 3], |text| pattern.is_match(&text.as_string().expect("text"), &context)))
    });
}

#[test]
fn sort_keys_order_documents() {
    check(include_str!("cases/sort.txt"), 1, |case, context| {
        let sort = Sort::parse_find(&case.document(0))?.expect("the sort is not empty");
        let mut documents = case.documents(1);
        documents.reverse();
        documents.sort_by_key(|document| sort.key(document, &context).expect("a key"));
        Ok(documents)
    });
}

#[test]
fn projections_shape_documents() {
    check(include_str!("cases/projection.txt"), 3, |case, context| {
        let projection = match case.text(0) {
            "$project" => Projection::project(case.value(1), &context)?,
            "$addFields" => Projection::add_fields(case.value(1), &context)?,
            "$unset" => Projection::unset(case.value(1), &context)?,
            _ => Projection::parse_find(&case.document(1), &case.document(0), &context)?
                .expect("the projection is not empty"),
        };
        projection.apply(&case.document(2), &context)
    });
}

#[test]
fn updates_change_documents() {
    check(include_str!("cases/update.txt"), 2, |case, context| {
        let updated = case.update(&Filter::parse(&case.document(3), &context)?, &context)?;
        Ok(updated.map(|updated| updated.document.iter().skip(1).collect::<Document>()))
    });
}

#[test]
fn updates_describe_their_changes() {
    check(include_str!("cases/description.txt"), 2, |case, context| {
        let updated = case.update(&Filter::default(), &context)?.expect("a change");
        Ok(updated.description.map(|parts| parts.iter().map(|(_, part)| part).collect::<Array>()))
    });
}

#[test]
fn upserts_start_from_the_equalities_of_the_filter() {
    check(include_str!("cases/upsert.txt"), 2, |case, context| {
        let filter = Filter::parse(&case.document(0), &context)?;
        Update::parse(case.value(1), &[], &context)?.upsert(&filter, ObjectId([0; 12]), &context)
    });
}

#[test]
fn distinct_unwinds_one_level_and_keeps_the_first_of_equal_values() -> Result<()> {
    let mut distinct = Distinct::new("a.b")?;
    let document = doc! {"a": [{"b": [2.0, [1]]}, {"b": 2}, {"b": null}, {}, 5]};
    distinct.add(&document, &Context::default())?;
    assert_eq!(distinct.finish(), array![null, 2.0, [1]]);
    Ok(())
}

#[test]
fn insert_puts_the_id_first_and_fills_empty_timestamps() {
    let (id, zero, now) = (ObjectId([1; 12]), Timestamp::default(), Timestamp::from_bits(9));
    let stored = |document| prepare_insert(&document, || id, Some(now));
    assert_eq!(stored(doc! {}), Ok(doc! {"_id": id}));
    assert_eq!(stored(doc! {"a": zero, "_id": zero}), Ok(doc! {"_id": zero, "a": now}));
    assert_eq!(prepare_insert(&doc! {"a": zero}, || id, None), Ok(doc! {"_id": id, "a": zero}));
}
