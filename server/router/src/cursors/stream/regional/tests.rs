use super::*;
use millpond_bson::doc;
use millpond_runtime::Offset;
use millpond_shard::{
    provenance::Copied,
    record::{Change, ChangeKind},
};

const UUID: [u8; 16] = [7; 16];

/// Returns a change of the document `id` as the log of the region `at` has it.
fn change(at: u8, author: u8, time: u64, id: i32) -> Changed {
    let insert = Change::new(ChangeKind::Insert, bytes::Bytes::new());
    let insert = Change { document: Some(doc! {"_id": id}), time: CommitTime(time), ..insert };
    let copied = (at != author).then_some(Copied { author, time: CommitTime(time), via: author });
    Changed { copied, ..Changed::of(Offset(0), &insert) }
}

fn shard(number: u32) -> SharedShard {
    SharedShard::new(UUID, number)
}

/// Returns the token of an event on the first shard, as a client sends it back.
fn token(tracker: &Tracker, time: u64) -> (ResumeToken, Progress) {
    let token = ResumeToken::new(time, TokenKind::Record, UUID);
    let text = token.to_document_with(Some(tracker.progress()));
    let (token, progress) = ResumeToken::parse_with_progress(text.view()).expect("a valid token");
    (token, progress.expect("the token of a region"))
}

fn move_to(region: u8, tracker: &Tracker, time: u64) -> Tracker {
    let (token, progress) = token(tracker, time);
    Tracker::moved(&token, progress, region).expect("few shards")
}

#[test]
fn moved_stream_skips_exactly_what_it_has_reported() {
    let mut first = Tracker::new(1, 0);
    first.note_reported(shard(0), &change(0, 1, 50, 1));
    first.note_reported(shard(1), &change(0, 1, 20, 2));
    let second = move_to(1, &first, 100);
    let again = Tracker::resumed(token(&second, 10).1);
    let third = move_to(2, &second, 10);
    for (at, mut tracker) in [(1, second), (1, again), (2, third)] {
        for (number, author, last) in [(0, 0, 100), (1, 0, 99), (0, 1, 50), (1, 1, 20), (0, 2, 0)] {
            assert!(!tracker.admits(shard(number), &change(at, author, last, 1)));
            assert!(tracker.admits(shard(number), &change(at, author, last + 1, 1)));
        }
    }
}

#[test]
fn stream_that_has_not_moved_skips_nothing() {
    let mut tracker = Tracker::new(1, 0);
    tracker.note_reported(shard(0), &change(0, 1, 50, 1));
    assert!(Tracker::resumed(token(&tracker, 60).1).admits(shard(0), &change(0, 1, 40, 1)));
}

#[test]
fn change_that_follows_the_loser_of_a_conflict_is_reported_again() {
    let shared = |id| Changed { has_several_writers: true, ..change(1, 0, 90, id) };
    let mut tracker = move_to(1, &Tracker::new(1, 0), 100);
    assert!(tracker.admits(shard(0), &change(1, 1, 80, 1)));
    let mut tracker = Tracker::resumed(token(&tracker, 80).1);
    assert!(tracker.admits(shard(0), &shared(1)));
    assert!(!tracker.admits(shard(0), &shared(2)));
}

#[test]
fn transaction_counts_with_the_time_at_which_it_was_logged() {
    let mut first = Tracker::new(1, 0);
    first.note_reported(shard(0), &change(0, 1, 70, 1));
    let late = Changed { time: CommitTime(50), ..change(1, 1, 80, 2) };
    assert!(move_to(1, &first, 100).admits(shard(0), &late));
}

#[test]
fn new_stream_begins_after_the_copies_that_its_shards_have() {
    let (mut first, mut authors) = (Tracker::new(1, 0), Authors::default());
    authors.add(Some(2), CommitTime(50), CommitTime(60));
    first.begin_after(shard(0), &authors, CommitTime::END);
    let (second, stop) = (move_to(1, &first, 100), token(&first, 100).0);
    assert_eq!(second.before_unseen(shard(0), &authors, &stop), None);
    assert_eq!(second.before_unseen(shard(1), &authors, &stop), Some(CommitTime(59)));
}

#[test]
fn stream_of_too_many_shards_cannot_move() {
    let mut tracker = Tracker::new(1, 0);
    (0..300).for_each(|number| tracker.note_reported(shard(number), &change(0, 1, 50, 1)));
    let (stop, progress) = token(&tracker, 100);
    assert!(progress.seen.is_empty() && Tracker::moved(&stop, progress, 1).is_err());
    tracker.retain(&[shard(0)].into());
    assert!(!move_to(1, &tracker, 100).admits(shard(0), &change(1, 1, 50, 1)));
}
