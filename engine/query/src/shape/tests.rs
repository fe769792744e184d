use millpond_bson::{Document, doc, json::parse_document};

use super::{BYTES_MAX, of_command, propose_index};

/// Parses JSON that is written with single quotes.
fn json(text: &str) -> Document {
    parse_document(&text.replace('\'', "\"")).expect("it is valid")
}

fn shape(arguments: &str) -> Document {
    of_command("find", json(arguments).view())
}

#[test]
fn values_are_replaced_by_their_types() {
    for (arguments, expected) in [
        (
            "{'filter': {'a': 1.5, 'b': {'$in': [1, 2]}, 'c': {'d': 1}}, 'limit': 5, 'lsid': 1}",
            "'filter': {'a': '?number', 'b': {'$in': '?array<?number>'}, 'c': '?object'}, \
             'limit': '?number'",
        ),
        (
            "{'q': {'$or': [{'a': {'$not': {'$gt': true}}}]}, 'sort': {'a': -1}}",
            "'q': {'$or': [{'a': {'$not': {'$gt': '?bool'}}}]}, 'sort': {'a': -1}",
        ),
        (
            "{'pipeline': [{'$lookup': {'from': 'b'}}, {'$project': {'a': 1, 'b': ['$c', 2]}}]}",
            "'pipeline': [{'$lookup': {'from': 'b'}}, \
             {'$project': {'a': true, 'b': ['$c', '?number']}}]",
        ),
    ] {
        assert_eq!(shape(arguments), json(&format!("{{'command': 'find', {expected}}}")));
    }
}

#[test]
fn values_that_look_like_paths_or_names_are_replaced() {
    for arguments in [
        "{'filter': {'a': '$secret', 'b': {'$in': ['$secret']}, 'c': [{'secret': 1}]}}",
        "{'filter': {'$expr': {'$eq': ['$a', {'$literal': '$secret'}]}}}",
        "{'projection': {'a': {'$elemMatch': {'b': '$secret'}}, 'from': 'secret'}}",
        "{'pipeline': [{'$facet': {'a': [{'$match': {'a': '$secret'}}]}}]}",
        "{'pipeline': [{'$graphLookup': {'restrictSearchWithMatch': {'a': '$secret'}}}]}",
        "{'q': {}, 'u': {'$set': {'a': '$secret'}}, 'let': {'a': 'secret'}}",
    ] {
        assert!(!format!("{:?}", shape(arguments)).contains("secret"), "{arguments}");
    }
}

#[test]
fn wide_and_deep_commands_are_cut() {
    let wide = Document::from_iter((0..10_000).map(|n| (format!("f{n}"), [n])));
    let deep = (0..190).fold(doc! {}, |inner, _| doc! {"$not": inner});
    for filter in [wide, deep, doc! {("a".repeat(5000)): 1}] {
        let shape = of_command("find", doc! {"filter": filter}.view());
        assert!(shape.contains_key("$truncated") && shape.byte_len() < BYTES_MAX + 64);
    }
}

#[test]
fn proposals_have_equalities_then_the_sort_then_ranges() {
    for (arguments, expected) in [
        ("{'filter': {'r': {'$gt': 1}, 'e': 1}, 'sort': {'s': -1}}", "{'e': 1, 's': -1, 'r': 1}"),
        (
            "{'filter': {'s': {'$in': [1]}, 'e': 1}, 'sort': {'e': -1, 's': -1}}",
            "{'e': 1, 's': -1}",
        ),
        ("{'q': {'$and': [{'a': {'$elemMatch': {'b': 1}}}, {'c': {'$ne': 1}}]}}", "{'a.b': 1}"),
        ("{'pipeline': [{'$match': {'a': 1}}, {'$sort': {'b': 1}}]}", "{'a': 1, 'b': 1}"),
        ("{'query': {'$expr': {'$and': [{'$eq': ['$a', {'$literal': 1}]}]}}}", "{'a': 1}"),
        ("{'pipeline': [{'$group': {'_id': '$a'}}, {'$match': {'n': 1}}]}", "{}"),
        ("{'filter': {'_id': 1, 'a': 1}}", "{}"),
        ("{'filter': {'_id': {'$gt': 1}}, 'sort': {'_id': -1}}", "{}"),
        ("{'filter': {'$or': [{'a': 1}, {'b': 1}]}}", "{}"),
        ("{'filter': {'a': 1}, 'hint': 'b_1'}", "{}"),
    ] {
        let proposed = propose_index(&shape(arguments), &[]);
        assert_eq!(proposed.unwrap_or_default(), json(expected), "{arguments}");
    }
}

#[test]
fn nothing_is_proposed_if_an_index_serves_the_shape() {
    let shape = shape("{'filter': {'a': 1, 'b': 1, 'r': {'$lt': 1}}, 'sort': {'s': 1, 't': -1}}");
    for (spec, serves) in [
        ("{'key': {'b': -1, 'a': 1, 's': -1, 't': 1, 'r': -1, 'x': 1}}", true),
        ("{'key': {'b': 1}, 'unique': true}", true),
        ("{'key': {'a': 1, 'b': 1, 's': 1, 't': 1, 'r': 1}}", false),
        ("{'key': {'a': 1, 'b': 1, 'r': 1, 's': 1, 't': -1}}", false),
        ("{'key': {'a': 1, 's': 1, 't': -1, 'r': 1}}", false),
        ("{'key': {'a': 1, 'b': 1}}", false),
    ] {
        assert_eq!(propose_index(&shape, &[&json(spec)]).is_none(), serves, "{spec}");
    }
}
