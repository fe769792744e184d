use millpond_bson::{Document, Value, doc, key};

use super::*;
use crate::Context;

fn index_and_search(
    similarity: &str,
    dimensions: i32,
    query: Value,
) -> (VectorIndex, VectorSearch) {
    let definition = doc! {"fields": [
        {"type": "vector", "path": "v", "numDimensions": dimensions, "similarity": similarity},
        {"type": "filter", "path": "a.b"},
    ]};
    let indexes = vec![doc! {"name": "i", (VectorIndex::DEFINITION): definition}];
    let context = Context::default().with_search_indexes(Some(indexes));
    let spec = doc! {
        "index": "i", "path": "v", "queryVector": query, "limit": 5, "numCandidates": 10,
        "filter": {"a.b": {"$ne": 1}},
    };
    let search = VectorSearch::parse((&spec).into(), &context).expect("the search is valid");
    (VectorIndex::parse(definition.view()).expect("valid"), search.expect("the index exists"))
}

#[test]
fn scores_follow_the_similarity_and_the_type_of_the_elements() {
    let floats = |values: [f32; 2]| Value::from(values.map(f64::from).to_vec());
    let packed = Value::binary(9, [&[0x27, 0][..], &1_f32.to_le_bytes(), &[0; 4]].concat());
    let (int8, bits) = (Value::binary(9, [3, 0, 128, 0]), |byte| Value::binary(9, [0x10, 0, byte]));
    for (similarity, dimensions, query, stored, expected) in [
        ("cosine", 2, floats([3.0, 0.0]), floats([0.0, 2.0]), Some(0.5)),
        ("cosine", 2, floats([3.0, 0.0]), packed, Some(1.0)),
        ("cosine", 2, floats([3.0, 0.0]), floats([0.0, 0.0]), None),
        ("cosine", 2, floats([3.0, 0.0]), int8.clone(), None),
        ("dotProduct", 2, floats([1.0, 0.0]), floats([0.5, 9.0]), Some(0.75)),
        ("dotProduct", 2, int8.clone(), int8, Some(0.75)),
        ("euclidean", 2, floats([1.0, 0.0]), floats([0.0, 0.0]), Some(0.5)),
        ("euclidean", 8, bits(0b0111), bits(0), Some(0.25)),
    ] {
        let (_, search) = index_and_search(similarity, dimensions, query);
        assert_eq!(
            search.score(&doc! {"v": stored}, &Context::default()),
            Ok(expected),
            "{stored}"
        );
    }
}

#[test]
fn candidates_from_quantised_vectors_include_the_exact_best() {
    let context = Context::default();
    let vector = || Value::from((0..40).map(|_| context.random_fraction()).collect::<Vec<_>>());
    let documents: Vec<Document> =
        (0..300).map(|n| doc! {"v": vector(), "a": [{"b": n % 2}]}).collect();
    for similarity in ["cosine", "dotProduct", "euclidean"] {
        let (index, search) = index_and_search(similarity, 40, vector());
        let (mut candidates, mut exact) = (search.candidates().expect("approximate"), Vec::new());
        for (document, id) in documents.iter().zip(0..) {
            let entry = index.entry(document, &context).ok().flatten().expect("an entry");
            let estimate = search.estimate(&entry, &context).expect("an estimate");
            let score = search.score(document, &context).expect("a score");
            assert_eq!((estimate.is_some(), score.is_some()), (id % 2 == 0, id % 2 == 0));
            if let Some((estimate, score)) = estimate.zip(score) {
                candidates.offer(estimate, &key::encode(id)).expect("the keys fit");
                exact.push((score, key::encode(id)));
            }
        }
        exact.sort_by(|a, b| b.0.total_cmp(&a.0));
        let ranges = candidates.into_ranges();
        assert_eq!(ranges.len(), 10);
        assert!(exact[..5].iter().all(|(_, key)| ranges.iter().any(|range| range.contains(key))));
    }
}
