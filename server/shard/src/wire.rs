//! The field numbers of requests, responses and errors between nodes.
//!
//! [`crate::proto`] has the rules. A number is never given another meaning, also after its field
//! was removed.

use crate::{
    authors::Authors,
    codec::Wire,
    error::{Error, ErrorKind},
    fence::Fence,
    handover::Place,
    handover::{Adopt, LogEnd, LogPage, ReadLog, ReadTimes, Times, Transfer},
    indexes::{IndexCommand, IndexList, IndexStatus},
    kind::ChangeKind,
    proto::{Decoded, Proto, Raw},
    proto_enums, proto_newtypes, proto_structs,
    provenance::Copied,
    record::Origin,
    request::{
        Action, Ballot, Image, Modify, Operation, Order, PlanRequest, ReadChanges, ReadConcern,
        Request, Scan, ShardId, Statement, Step, Write,
    },
    response::{
        Changed, Changes, Examined, Offer, Outcome, Planned, Response, Scanned, Totals, Written,
    },
    shipping::{Replay, Shipped},
    transaction::{
        Command, Event, Events, GroupOffset, Joined, Manifest, Membership, Outputs, Publisher,
        SessionId, Status, TransactionId, View,
    },
    unique::{KeyUses, ProbeKeys},
    version::{Version, Versioned},
};
use bytes::Bytes;
use millpond_bson::key::Direction;
use millpond_query::{
    Code, Error as QueryError, KeyRange,
    index::IndexId,
    pipeline::ShardStages,
    plan::{Access, FieldKeys, Hint, Hints, IndexFilter, Leg, PlanSummary, Seeks},
};

// Requests.
proto_enums! {
    Operation {
        1 => Write(1: write), 2 => Scan(1: scan), 3 => Stats(1: concern), 10 => Plan(1: query),
        11 => Indexes(1: command), 18 => Changes(1: request),
        19 => Transaction(1: id, 2: command), 20 => Publish(1: batch), 21 => StableOffset,
        22 => AwaitTransactions, 23 => Close { 1: generation, 2: only_if_empty },
        24 => CheckUnexecuted { 1: retry_id, 2: first, 3: count },
        25 => LastExecuted(1: retry_id), 26 => Freeze(1: generation), 27 => Adopt(1: request),
        28 => ReadLog(1: request), 29 => ReadTimes(1: request), 30 => ProbeKeys(1: probe),
        31 => Replay(1: request),
    }
    Statement { 1 => Insert(1: document), 2 => Modify(1: modify) }
    Step { 1 => Probe(1: ballot), 2 => Execute { 1: ballot, 2: rank_max } }
    Action { 1 => Update { 1: update, 2: array_filters, 3: constants, 4: upsert }, 2 => Delete }
    Image { 1 => Before, 2 => After }
    Order { 1 => Keys, 2 => Insertion, 3 => Tail }
    Direction { 1 => Ascending, 2 => Descending }
    ReadConcern {
        1 => Committed, 2 => Linearizable, 3 => After(1: time), 4 => Snapshot, 5 => At(1: time),
    }
}

proto_structs! {
    ShardId { 1: topic_id, 2: number }
    Request { 1: timeout_ms, 2: cluster_time, 3: membership, 4: operation, 6: knows_seal, 7: stale_ms_max }
    Write {
        1: ordered, 2: variables, 3: keep_empty_timestamps, 4: retry_id, 5: first_statement,
        6: rules, 7: statements, 8: statement_ids, 9: now_ms, 10: not_after_ms,
    }
    TransactionId { 1: session, 2: number }
    SessionId { 1: uuid, 2: user }
    Modify {
        1: filter, 2: action, 3: multi, 4: sort, 5: collation, 6: hint, 7: returns, 8: fields,
        9: shard_key, 10: step, 11: within,
    }
    Ballot { 1: time, 2: random }
    Scan {
        1: index, 2: is_covered, 3: ranges, 4: direction, 5: resume_after, 6: stages,
        7: documents_max, 8: bytes_max, 9: concern, 10: order, 11: seeks, 12: merge, 13: dropped,
    }
    ShardStages { 1: stages, 2: collation, 3: now_ms }
    KeyRange { 1: start, 2: end }
}

// Responses.
proto_enums! {
    Response {
        1 => Written(1: written), 2 => Scanned(1: page), 3 => Stats(1: totals, 2: time),
        10 => Planned(1: plan), 11 => Indexes(1: list), 18 => Changes(1: page),
        19 => Transaction(1: status), 21 => Offset(1: offset),
        25 => Statement(1: id), 26 => LogEnd(1: end), 28 => Log(1: page), 29 => Times(1: page),
        30 => KeyUses(1: uses),
    }
    Offer {
        1 => Nothing, 2 => Match { 1: rank, 2: key, 3: is_passed }, 3 => Outbid(1: time),
        4 => Passed,
    }
}

proto_structs! {
    Written { 1: time, 2: joined, 3: outcomes, 4: examined }
    Examined { 1: keys, 2: documents, 3: plan, 4: matches }
    Outcome { 1: count, 2: modified, 3: upserted, 4: document, 5: error, 6: offer }
    Scanned { 1: time, 2: examined, 3: keys, 4: resume_after, 5: documents, 6: stage_counts }
    Totals { 1: documents, 2: bytes }
}

// Plans, indexes and changes.
proto_enums! {
    PlanSummary {
        1 => Nothing, 2 => IdLookup, 3 => IdRanges, 4 => Indexes(1: patterns), 5 => CollectionScan,
    }
    Hint { 1 => Natural(1: direction), 2 => Name(1: name), 3 => Pattern(1: key) }
    IndexCommand {
        1 => List, 2 => Create(1: specs), 3 => Resume, 4 => Drop(1: names),
        5 => Alter(1: name, 2: options), 6 => ClearPlans(1: shape), 7 => SetFilter(1: filter),
        8 => ClearFilters(1: shape), 9 => Try(1: name, 2: options),
    }
    ChangeKind {
        1 => Insert, 2 => Update, 3 => Replace, 4 => Delete, 5 => Ceiling, 6 => Indexes,
        7 => Prepare, 8 => Commit, 9 => End, 10 => Fence, 11 => Order,
    }
}

proto_structs! {
    PlanRequest {
        1: vector_search, 2: filter, 3: sort, 4: hints, 5: outputs, 6: limit, 7: concern,
        8: explains, 9: collation, 10: variables, 11: now_ms, 12: distinct, 13: sample,
        14: can_merge,
    }
    Planned { 1: time, 2: access, 3: plans }
    Hints { 1: hint, 2: min, 3: max }
    Access {
        1: legs, 2: direction, 3: is_sorted, 4: is_covered, 5: repeats, 6: merge, 7: covers_filter,
        8: key_patterns,
    }
    Leg { 1: index, 2: ranges, 3: seeks, 4: prefix_bytes }
    Seeks { 1: fields, 2: distinct_fields }
    FieldKeys { 1: direction, 2: ranges }
    IndexList { 1: time, 2: indexes, 3: filters }
    IndexFilter { 1: shape, 2: indexes, 3: description }
    IndexStatus { 1: spec, 2: is_ready, 3: bytes, 4: accesses, 5: since_ms }
    ReadChanges {
        1: after, 2: from, 3: close, 4: wait_ms, 5: bytes_max, 6: wants_before, 7: wants_indexes,
        8: wants_authors,
    }
    Changes { 1: next, 2: closed, 3: has_more, 4: changes, 5: authors, 6: is_from_start }
    Changed {
        1: offset, 2: time, 3: logged, 4: closed, 5: transaction, 6: write_number, 7: kind,
        8: document, 9: description, 10: previous, 11: before, 12: copied, 13: has_several_writers,
    }
}

// Transactions, errors, and changes on their way to another region.
proto_enums! {
    Command {
        1 => Join, 2 => Prepare(1: after, 2: manifest), 3 => Query, 4 => Resolve(1: time), 5 => End,
        6 => CommitLocally(1: after, 2: manifest),
    }
    Status {
        1 => Done, 2 => Prepared(1: time, 2: manifest), 3 => Committed(1: time),
        4 => Aborted(1: why), 5 => Declined,
    }
    ErrorKind {
        1 => UnknownShard, 2 => NotLeader(1: node), 3 => Unavailable(1: why), 4 => TimedOut,
        5 => Failed(1: why), 17 => Closed(1: fence), 18 => Moved,
    }
}

proto_structs! {
    Membership {
        1: id, 2: began, 3: router, 4: view, 5: holds_locks, 6: has_joined, 7: write_number,
    }
    View { 1: time, 2: is_pinned }
    Joined { 1: view, 2: holds_locks }
    Manifest { 1: participants, 2: outputs }
    Outputs { 1: events, 2: offsets }
    GroupOffset { 1: group, 2: topic_id, 3: partition, 4: offset }
    Events { 1: topic_id, 2: partition, 3: publisher, 4: records }
    Event { 1: key, 2: value, 3: headers }
    Publisher { 1: id, 2: epoch }
    Fence { 1: generation, 2: time }
    Error { 1: maybe_applied, 2: kind }
    QueryError { 1: code, 2: message, 3: details }
    Shipped { 1: state, 2: deleted_id, 3: description, 4: origin, 5: source }
    Replay { 1: stream, 2: changes }
    Versioned { 1: version, 2: document }
    Origin { 1: transaction, 2: statement, 3: is_first }
    Copied { 1: author, 2: time, 3: via }
}

// Handovers.
proto_enums! {
    Transfer { 1 => Indexes(1: specs), 2 => Document(1: document), 3 => Deletion(1: id) }
}
proto_structs! {
    Adopt { 1: from, 2: copies, 3: after, 4: expected_bytes }
    LogEnd { 1: offset, 2: time, 3: documents }
    ReadLog { 1: from, 2: end, 3: bytes_max, 4: copies_end }
    LogPage { 1: batches, 2: next, 3: has_more, 4: replaced }
    ProbeKeys { 1: index, 2: keys, 3: transaction, 4: beside }
    KeyUses { 1: taken, 2: contended, 3: time }
    ReadTimes { 1: after, 2: from, 3: close, 4: is_current }
    Place { 1: time, 2: write_number, 3: offset }
    Times { 1: changes, 2: next, 3: closed, 4: has_more }
}

proto_newtypes!(Code, IndexId);

/// Sends values as the bytes that they have on disk, which change only with the cluster version.
macro_rules! proto_stored {
    ($($name:ident),+) => {
        $(impl Proto for $name {
            fn put_as(&self, number: u32, out: &mut Vec<u8>) {
                self.encode().put_as(number, out);
            }

            fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
                Ok(Self::decode(Bytes::from_raw(raw)?)?)
            }
        })+
    };
}

proto_stored!(Authors, Version);

#[cfg(test)]
mod tests;
