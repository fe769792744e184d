use super::*;

const GUARANTEE: Guarantee = Guarantee { durable: true, idempotent: true };
const T: &str = "t#0/0";

/// A mock server with one partition, whose log the tests corrupt.
#[derive(Default)]
struct Mock {
    ledger: Ledger,
    log: Vec<Id>,
}

impl Mock {
    /// A ledger and a log of `count` acknowledged records, alternately of two producers.
    fn new(count: u32) -> Self {
        let mut mock = Self::default();
        mock.ledger.creating("t");
        mock.ledger.created("t");
        for n in 0..count {
            mock.produce(n % 2);
        }
        mock
    }

    fn produce(&mut self, producer: u32) -> Id {
        let id = self.ledger.sending(T, producer, GUARANTEE);
        self.ledger.record_outcome(T, id, SendOutcome::Acked(Some(self.log.len() as u64)));
        self.log.push(id);
        id
    }

    /// Reads the whole log like a consumer.
    fn read(&mut self, from: u64) -> Vec<(u64, Id)> {
        let mut reads = Vec::new();
        for (n, id) in self.log.iter().enumerate() {
            let (offset, bytes, key) = (from + n as u64, value(T, *id), key(*id));
            let read = Read {
                offset,
                time_ms: time_ms(*id),
                key: key.as_deref().map(str::as_bytes),
                value: Some(bytes.as_bytes()),
            };
            reads.extend(self.ledger.record_read(T, &read).map(|id| (offset, id)));
        }
        reads
    }

    /// Runs the post-crash check and returns the violations.
    fn audit(mut self) -> Vec<String> {
        let reads = self.read(0);
        self.ledger.check_partition(T, (0, self.log.len() as u64), &reads);
        self.ledger.violations.listed
    }
}

#[track_caller]
fn assert_reported(violations: &[String], what: &str) {
    assert!(
        violations.iter().any(|line| line.contains(what)),
        "`{what}` is not in {violations:#?}"
    );
}

#[test]
fn correct_log_passes() {
    assert_eq!(Mock::new(20).audit(), [""; 0]);
    // Unacknowledged records may or may not be in the log.
    let mut mock = Mock::new(4);
    let id = mock.ledger.sending(T, 0, GUARANTEE);
    mock.ledger.sending(T, 1, GUARANTEE);
    mock.log.push(id);
    assert_eq!(mock.audit(), [""; 0]);
}

#[test]
fn a_lost_record_is_found() {
    for n in 0..6 {
        let mut mock = Mock::new(6);
        mock.log.remove(n);
        assert!(!mock.audit().is_empty(), "record {n} of 6 is lost");
    }
    let mut mock = Mock::new(6);
    mock.log.pop();
    assert_reported(
        &mock.audit(),
        "t#0/0@5: record 2 of producer 1 was acknowledged there and is lost",
    );
}

#[test]
fn a_duplicate_and_a_swap_are_found() {
    let mut mock = Mock::new(6);
    mock.log.push(mock.log[5]);
    assert_reported(&mock.audit(), "record 2 of producer 1 for the second time in a row");
    let mut mock = Mock::new(6);
    mock.log.push(mock.log[1]);
    assert_reported(&mock.audit(), "t#0/0@6: record 0 of producer 1 after record 2");
    let mut mock = Mock::new(6);
    mock.log.swap(2, 4);
    assert_reported(&mock.audit(), "record 1 of producer 0 after record 2");
}

#[test]
fn unsent_and_rejected_records_are_found() {
    let mut mock = Mock::new(2);
    mock.log.push(Id { producer: 0, number: 1 });
    assert_reported(&mock.audit(), "record 1 of producer 0 was never sent");
    let mut mock = Mock::new(2);
    let id = mock.ledger.sending(T, 0, GUARANTEE);
    mock.ledger.record_outcome(T, id, SendOutcome::Refused);
    mock.log.push(id);
    assert_reported(&mock.audit(), "was refused as having no effect, and is there");
    // Seen first, refused later.
    let mut mock = Mock::new(2);
    let id = mock.ledger.sending(T, 0, GUARANTEE);
    mock.log.push(id);
    mock.read(0);
    mock.ledger.record_outcome(T, id, SendOutcome::Refused);
    assert_reported(&mock.ledger.violations.listed, "and a reader had seen it");
}

#[test]
fn wrong_bytes_are_found() {
    let id = Id { producer: 0, number: 1 };
    let whole = value(T, id);
    let at = |value: &str| {
        Read { offset: 2, time_ms: time_ms(id), key: Some(b"key-1"), value: Some(value.as_bytes()) }
            .check(value)
    };
    assert_eq!(at(&whole), [""; 0]);
    assert_reported(&at(&format!("{whole}x")), "has other bytes");
    assert_reported(&at(&whole.replace("#0", "#1")), "a record of t#1/0");
    assert_reported(&at("anything"), "never sent");
    assert_reported(
        &Read { time_ms: 0, ..Read { offset: 2, time_ms: 0, key: Some(b"key-1"), value: None } }
            .check(&whole),
        "other bytes",
    );
    assert_reported(
        &Read { offset: 2, time_ms: time_ms(id), key: None, value: None }.check(&whole),
        "other bytes",
    );
}

impl Read<'_> {
    fn check(&self, value: &str) -> Vec<String> {
        let mut mock = Mock::new(4);
        mock.ledger.record_read(T, &Read { value: Some(value.as_bytes()), ..*self });
        mock.ledger.violations.listed
    }
}

#[test]
fn an_offset_that_changes_under_a_reader_is_found() {
    let mut mock = Mock::default();
    // Nothing was acknowledged, so only earlier reads constrain the log.
    let ids = [0, 1].map(|producer| mock.ledger.sending(T, producer, GUARANTEE));
    mock.log = ids.to_vec();
    mock.read(0);
    mock.log.swap(0, 1);
    assert_reported(
        &mock.audit(),
        "t#0/0@0: record 0 of producer 1, where a reader saw record 0 of producer 0 before",
    );
    let mut mock = Mock::default();
    mock.log = vec![mock.ledger.sending(T, 0, GUARANTEE)];
    mock.read(0);
    mock.log.clear();
    assert_reported(&mock.audit(), "ends at 0; a reader saw it end at 1 or later");
}

#[test]
fn log_start_offset_must_match_trims() {
    for (start, violations) in [
        (3, "t#0/0 starts at 3; it was trimmed to 4, or up to 6"),
        (4, ""),
        (6, ""),
        (7, "starts at 7"),
    ] {
        let mut mock = Mock::new(10);
        mock.ledger.trimming(T, 4);
        mock.ledger.trimmed(T, 4);
        mock.ledger.trimming(T, 6);
        mock.log.drain(..start as usize);
        let reads = mock.read(start);
        mock.ledger.check_partition(T, (start, 10), &reads);
        match violations {
            "" => {
                assert_eq!(mock.ledger.violations.count, 0, "{start}: {:?}", mock.ledger.violations)
            }
            violations => assert_reported(&mock.ledger.violations.listed, violations),
        }
    }
    let mut mock = Mock::new(3);
    let reads = mock.read(0);
    mock.ledger.check_partition(T, (0, 4), &reads);
    assert_reported(&mock.ledger.violations.listed, "reading ended at 3, before the end at 4");
}

#[test]
fn weaker_guarantees_relax_the_checks() {
    let audit = |guarantee, log: &[u32]| {
        let mut mock = Mock::default();
        for n in 0..3 {
            let id = mock.ledger.sending(T, 0, guarantee);
            mock.ledger.record_outcome(T, id, SendOutcome::Acked(Some(n)));
        }
        mock.log = log.iter().map(|number| Id { producer: 0, number: *number }).collect();
        mock.audit().is_empty()
    };
    let (all, leader) = (
        Guarantee { durable: true, idempotent: false },
        Guarantee { durable: false, idempotent: true },
    );
    assert!(audit(all, &[0, 1, 2, 1]) && !audit(all, &[0, 1]));
    assert!(audit(leader, &[0, 2]) && !audit(leader, &[0, 1, 0]));
}

#[test]
fn lost_committed_offsets_and_topics_are_found() {
    let mut ledger = Ledger::default();
    ledger.committing("g", T, 5);
    ledger.committed("g", T, 5, Duration::from_secs(3));
    ledger.committing("g", T, 7);
    let check = |ledger: &mut Ledger, found: Option<u64>| {
        ledger.violations = Violations::default();
        ledger.check_committed_offsets(
            "g",
            &found.map(|offset| (T.to_owned(), offset)).into_iter().collect(),
        );
        ledger.violations.count
    };
    assert_eq!(
        [None, Some(4), Some(5), Some(7), Some(8)].map(|found| check(&mut ledger, found)),
        [1, 1, 0, 0, 1]
    );
    assert_eq!(ledger.acked("g"), BTreeMap::from([(T.to_owned(), 5)]));
    assert_eq!(ledger.acked("other"), BTreeMap::new());
    for (offset, violations) in [(4, 2), (5, 0), (9, 0)] {
        ledger.violations = Violations::default();
        ledger.check_member_position("g", T, offset, 5);
        ledger.check_fetched_offset("g", T, Some(offset), 5);
        assert_eq!(ledger.violations.count, violations, "{offset}");
    }
    ledger.check_fetched_offset("g", T, None, 5);
    assert_reported(&ledger.violations.listed, "offset fetch returned None, but 5 was committed");
    ledger.check_fetched_offset("g", T, Some(5), 7);
    assert_reported(&ledger.violations.listed, "(the commit of 5 took 3.0s)");
    ledger.check_next_offset(T, 3, 3);
    ledger.check_next_offset(T, 4, 3);
    assert_reported(&ledger.violations.listed, "a reader got offset 3, expected 4");
    let mut ledger = Ledger::default();
    for topic in ["a", "b", "c"] {
        ledger.creating(topic);
    }
    ledger.created("a");
    ledger.deleted("b");
    ledger.check_topics(&["a".into(), "c".into()]);
    assert_eq!(ledger.violations.count, 0);
    ledger.check_topics(&["b".into(), "d".into()]);
    assert_eq!(ledger.violations.count, 3);
    ledger.creating("b");
    assert_eq!(ledger.label("b", 2), "b#1/2");
}
