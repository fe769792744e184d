use super::*;

fn digest(start: u64, end: u64, batches: &[(u64, u64, u64)]) -> ReplicaDigest {
    let batches = batches.iter().map(|(first, last, hash)| (*first, (*last, *hash))).collect();
    ReplicaDigest { start, end, batches, bytes: 0 }
}

fn differences(a: &ReplicaDigest, b: &ReplicaDigest) -> Vec<String> {
    diff((1, a), (2, b))
}

#[test]
fn identical_replicas_do_not_differ() {
    let a = digest(0, 6, &[(0, 3, 7), (4, 5, 8)]);
    assert!(differences(&a, &a).is_empty());
    // A batch that begins before the log start offset may exist on only one of the replicas.
    assert!(
        differences(&digest(2, 6, &[(0, 3, 7), (4, 5, 8)]), &digest(2, 6, &[(4, 5, 8)])).is_empty()
    );
}

#[test]
fn differing_bytes_batches_and_offset_ranges_are_detected() {
    let a = digest(0, 6, &[(0, 3, 7), (4, 5, 8)]);
    assert_eq!(differences(&a, &digest(0, 6, &[(0, 3, 7), (4, 5, 9)])).len(), 1);
    assert_eq!(
        differences(&a, &digest(0, 6, &[(0, 3, 7)])),
        ["batch at 4: node 1 has ..=5 0000000000000008, node 2 has none"]
    );
    assert_eq!(differences(&a, &digest(0, 6, &[(0, 3, 7), (4, 4, 1), (5, 5, 2)])).len(), 2);
    assert_eq!(differences(&a, &digest(0, 4, &[(0, 3, 7)])), ["node 1 has 0..6, node 2 has 0..4"]);
    assert_eq!(differences(&a, &digest(4, 6, &[(4, 5, 8)])), ["node 1 has 0..6, node 2 has 4..6"]);
}
