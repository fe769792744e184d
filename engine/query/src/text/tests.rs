use millpond_bson::{Document, doc, key};

use super::*;
use crate::Context;

fn score(index: &Document, query: Document, document: &Document) -> Option<f64> {
    let context = Context::default().with_search_indexes(Some(vec![index.clone()]));
    let search = TextSearch::parse((&query).into(), &context).expect("the query is valid");
    let score = search.score(document.view(), &context).expect("the document can be analyzed");
    let keys = TextIndex::parse(index).and_then(|index| index.keys(document, &context));
    let wanted = search.keys(&[], &context).expect("the keys fit");
    assert!(score.is_none() || !wanted.is_disjoint(&keys.expect("keys")), "the index finds it");
    score
}

#[test]
fn terms_phrases_and_negations_select_documents() {
    let (index, text) = (doc! {"key": {"t": "text"}}, doc! {"t": "The Café’s pre-market runners"});
    for (search, expected) in [
        ("runner", true),
        ("CAFE tea", true),
        ("the", false),
        ("mark", false),
        ("tea-market", true),
        ("cafe -market", false),
        ("cafe -tea-market", false),
        ("cafe - market", true),
        ("-tea", false),
        ("\"market run\"", true),
        ("\"runners market\"", false),
        ("cafe -\"market runners\"", false),
        ("cafe -\"runners market\"", true),
        ("tea \"market", true),
        ("\"", false),
    ] {
        assert_eq!(score(&index, doc! {"$search": search}, &text).is_some(), expected, "{search}");
    }
    for (search, option, expected) in [
        ("Cafe", "$caseSensitive", true),
        ("cafe", "$caseSensitive", false),
        ("café", "$diacriticSensitive", true),
        ("Cafe", "$diacriticSensitive", false),
    ] {
        let query = doc! {"$search": search, (option): true};
        assert_eq!(score(&index, query, &text).is_some(), expected, "{search} {option}");
    }
}

#[test]
fn scores_are_those_of_the_examples_in_the_manual() {
    let index = doc! {"key": {"t": "text"}};
    let of = |search, text| score(&index, doc! {"$search": search}, &doc! {"t": text});
    assert_eq!(of("cake", "cakes and ale"), Some(0.75));
    assert_eq!(of("cake", "more cakes"), Some(1.0));
    assert_eq!(of("coffee", "Coffee Shopping"), Some(0.75));
    assert_eq!(of("cake", "cake"), Some(1.1));
}

#[test]
fn weights_and_languages_apply_to_embedded_documents() {
    let index = doc! {"key": {"$**": "text"}, "weights": {"a.t": 10}};
    let document = doc! {"a": [{"language": "es", "t": "corriendo"}], "b": [["corr!"]]};
    assert_eq!(score(&index, doc! {"$search": "correr", "$language": "es"}, &document), Some(11.0));
    assert_eq!(score(&index, doc! {"$search": "es"}, &document), None);
}

#[test]
fn keys_start_with_the_prefix_and_refuse_what_cannot_be_indexed() {
    let index = TextIndex::parse(&doc! {"key": {"p": 1, "t": "text", "s": -1}}).expect("valid");
    assert_eq!(index.key(), &doc! {"p": 1, "_fts": "text", "_ftsx": 1, "s": -1});
    let listed = doc! {"key": index.key(), "weights": {"t": 1}};
    assert_eq!(TextIndex::parse(&listed).as_ref(), Ok(&index));
    let keys = |document| index.keys(&document, &Context::default()).map_err(|error| error.code.0);
    let expected = [key::encode(7), key::encode("cat")].concat();
    assert_eq!(keys(doc! {"p": 7, "t": "Cats and a cat"}), Ok([expected].into()));
    assert_eq!(keys(doc! {"p": [7]}), Err(201));
    assert_eq!(keys(doc! {"language": "klingon"}), Err(17262));
    assert_eq!(keys(doc! {"language": 1}), Err(17261));
}

#[test]
fn stemmers_accept_words_that_mix_scripts() {
    let letters: Vec<char> = "aeiıyslrnmtkgdu'YIİüöäåøéãțșßаяйиь数😀".chars().collect();
    let context = Context::default();
    let letter = |_| letters[context.random() as usize % letters.len()];
    let word = |n: usize| (0..1 + n % 8).map(letter).chain([' ']).collect::<String>();
    let document = doc! {"t": (0..2000).map(word).collect::<String>()};
    for language in "da nl en fi fr de hu it nb pt ro ru es sv tr none".split(' ') {
        let index = TextIndex::parse(&doc! {"key": {"t": "text"}, "default_language": language});
        let keys = index.and_then(|index| index.keys(&document, &context));
        assert!(keys.is_ok_and(|keys| keys.len() > 1000), "{language}");
    }
}
