use super::*;

/// Six records of three keys in two partitions.
struct Case {
    flights: Vec<Flight>,
    acks: Vec<Ack>,
}

#[derive(Clone)]
struct StoredRecord {
    partition: u32,
    offset: u64,
    time_ms: i64,
    key: String,
    value: String,
    number: Vec<u8>,
}

impl Case {
    fn new() -> Self {
        let keys = ["a", "b", "a", "c", "b", "a"];
        let (mut ends, mut flights, mut acks) = ([0, 0], Vec::new(), Vec::new());
        for (n, key) in keys.into_iter().enumerate() {
            let partition = u32::from(key == "b");
            let offset = ends[partition as usize];
            ends[partition as usize] += 1;
            flights.push(Flight {
                time_ms: n as i64 * 10,
                key: key.into(),
                line: format!("line {n}").into(),
            });
            acks.push(Ack { partition, offset });
        }
        Self { flights, acks }
    }

    /// Returns the contents of a correct log.
    fn log(&self) -> Vec<StoredRecord> {
        let stored = |(n, (flight, ack)): (usize, (&Flight, &Ack))| StoredRecord {
            partition: ack.partition,
            offset: ack.offset,
            time_ms: flight.time_ms,
            key: flight.key.to_string(),
            value: flight.line.to_string(),
            number: (n as u64).to_be_bytes().to_vec(),
        };
        self.flights.iter().zip(&self.acks).enumerate().map(stored).collect()
    }

    fn check_from(&self, from: &[u64], log: &[StoredRecord]) -> Differences {
        let seen = log.iter().map(|stored| Seen {
            partition: stored.partition,
            offset: stored.offset,
            time_ms: stored.time_ms,
            key: Some(stored.key.as_bytes()),
            value: Some(stored.value.as_bytes()),
            number: Some(&stored.number),
        });
        Sent { flights: &self.flights, acks: &self.acks, partitions: 2 }.check(from, seen)
    }

    #[track_caller]
    fn assert_reported(&self, log: &[StoredRecord], what: &str) {
        let differences = self.check_from(&[0, 0], log);
        assert!(
            differences.listed.iter().any(|line| line.contains(what)),
            "`{what}` is not in {:#?}",
            differences.listed
        );
    }
}

#[test]
fn correct_log_passes_from_any_offset() {
    let case = Case::new();
    assert_eq!(case.check_from(&[0, 0], &case.log()).count, 0);
    let sent = Sent { flights: &case.flights, acks: &case.acks, partitions: 2 };
    let from = sent.offsets_of(25);
    assert_eq!(from, [2, 1]);
    let late: Vec<StoredRecord> =
        case.log().into_iter().filter(|stored| stored.time_ms >= 25).collect();
    assert_eq!(case.check_from(&from, &late).count, 0);
    // Start one record too early, then one too late.
    let differences = case.check_from(&from, &case.log()[2..]);
    assert!(differences.listed[0].contains("offset 2 was due"), "{:?}", differences.listed);
    assert_ne!(case.check_from(&from, &late[1..]).count, 0);
    assert_eq!(sent.offsets_of(51), [u64::MAX; 2]);
}

#[test]
fn a_lost_record_is_found_at_either_end_and_between() {
    let case = Case::new();
    for n in 0..6 {
        let mut log = case.log();
        log.remove(n);
        case.assert_reported(&log, &format!("record {n} is lost"));
    }
    // The loss is detected even if later records close the offset gap.
    let mut log = case.log();
    log.remove(2);
    log[2].offset = 1;
    log[4].offset = 2;
    case.assert_reported(&log, "record 2 is lost");
    case.assert_reported(&log, "record 3 was acknowledged at 0@2");
    case.assert_reported(&[], "record 5 is lost");
}

#[test]
fn a_duplicate_is_found() {
    let case = Case::new();
    let mut log = case.log();
    let mut again = log[5].clone();
    again.offset = 4;
    log.push(again);
    case.assert_reported(&log, "0@4: record 5 for the second time");
    // A duplicate that repeats an earlier offset.
    let mut log = case.log();
    log.insert(1, log[0].clone());
    case.assert_reported(&log, "0@0: offset 1 was due");
}

#[test]
fn a_swap_is_found() {
    let case = Case::new();
    let mut log = case.log();
    log.swap(0, 2);
    (log[0].offset, log[2].offset) = (0, 1);
    case.assert_reported(&log, "record 0 after record 2");
    case.assert_reported(&log, "of key a after record 2");
}

#[test]
fn wrong_bytes_are_found() {
    let case = Case::new();
    let change = |change: fn(&mut StoredRecord)| {
        let mut log = case.log();
        change(&mut log[3]);
        log
    };
    case.assert_reported(&change(|stored| stored.value.push('x')), "has other bytes");
    case.assert_reported(&change(|stored| stored.key = "b".into()), "another key than c");
    case.assert_reported(&change(|stored| stored.time_ms += 1), "has time 31 instead of 30 ms");
    case.assert_reported(&change(|stored| stored.partition = 1), "was acknowledged at 0@2");
}

#[test]
fn unsent_record_is_found() {
    let case = Case::new();
    for number in [vec![], vec![1, 2, 3], 6_u64.to_be_bytes().to_vec()] {
        let mut log = case.log();
        log.push(StoredRecord { number, offset: 4, ..log[5].clone() });
        case.assert_reported(&log, "0@4: a record that was never sent");
    }
    let mut log = case.log();
    log[0].partition = 7;
    case.assert_reported(&log, "no such partition");
}

#[test]
fn many_differences_are_counted_and_few_are_listed() {
    let case = Case::new();
    let log: Vec<StoredRecord> = std::iter::repeat_with(|| case.log()).take(10).flatten().collect();
    let differences = case.check_from(&[0, 0], &log);
    assert!(differences.count > 50 && differences.listed.len() == LISTED_MAX);
}
