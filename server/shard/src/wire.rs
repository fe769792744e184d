//! The encoding of requests, responses and errors between nodes. [`Wire`] describes its rules.

pub use crate::codec::{Wire, wire_enum, wire_struct};

use crate::{
    error::{Error, ErrorKind, Malformed},
    fence::Fence,
    indexes::{IndexCommand, IndexList, IndexStatus},
    kind::ChangeKind,
    request::{
        Action, Ballot, Image, Modify, Operation, Order, PlanRequest, ReadChanges, ReadConcern,
        Reduction, Request, Scan, ScanFilter, ShardId, Statement, Step, Write,
    },
    response::{Changed, Changes, Offer, Outcome, Planned, Response, Scanned, Totals, Written},
    transaction::{
        Command, Event, Events, GroupOffset, Intent, Joined, Manifest, Membership, Outputs,
        Prepared, Publisher, SessionId, Status, TransactionId, View,
    },
};
use bytes::Bytes;
use millpond_bson::key::Direction;
use millpond_query::{
    Code, Error as QueryError, KeyRange,
    index::IndexId,
    plan::{Access, Hint, Hints, IndexFilter, Leg},
};

wire_struct!(ShardId { topic_id, number });
wire_struct!(Request { timeout_ms, cluster_time, membership, operation });
wire_enum!(Operation {
    1 => Write(write), 2 => Scan(scan), 3 => Stats(concern), 10 => Plan(query),
    11 => Indexes(command), 16 => Reduce(scan, reduction),
    18 => Changes(request), 19 => Transaction(id, command), 20 => Publish(batch),
    21 => StableOffset, 22 => AwaitTransactions, 23 => Close { generation, only_if_empty },
    24 => CheckUnexecuted { retry_id, first, count }
});
wire_struct!(Write {
    ordered,
    variables,
    keep_empty_timestamps,
    retry_id,
    first_statement,
    rules,
    statements
});
wire_struct!(TransactionId { session, number });
wire_struct!(SessionId { uuid, user });
wire_enum!(Statement { 1 => Insert(document), 2 => Modify(modify) });
wire_struct!(Modify {
    filter,
    action,
    multi,
    sort,
    collation,
    hint,
    returns,
    fields,
    shard_key,
    step
});
wire_enum!(Step { 1 => Probe(ballot), 2 => Execute { ballot, rank_max } });
wire_struct!(Ballot { time, random });
wire_enum!(Action { 1 => Update { update, array_filters, constants, upsert }, 2 => Delete });
wire_enum!(Image { 1 => Before, 2 => After });
wire_struct!(Scan {
    index,
    is_covered,
    ranges,
    direction,
    resume_after,
    filter,
    documents_max,
    bytes_max,
    concern,
    order
});
wire_enum!(Order { 1 => Keys, 2 => Insertion, 3 => Tail });
wire_struct!(ScanFilter { filter, collation, variables, now_ms });
wire_struct!(Reduction { stages, collation, now_ms });
wire_struct!(KeyRange { start, end });
wire_enum!(Direction { 1 => Ascending, 2 => Descending });
wire_enum!(ReadConcern {
    1 => Committed, 2 => Linearizable, 3 => After(time), 4 => Snapshot, 5 => At(time)
});

wire_enum!(Response {
    1 => Written(written), 2 => Scanned(page), 3 => Stats(totals, time), 10 => Planned(plan),
    11 => Indexes(list), 18 => Changes(page), 19 => Transaction(status), 21 => Offset(offset)
});
wire_struct!(Written { time, joined, outcomes });
wire_struct!(Outcome { count, modified, upserted, document, error, offer });
wire_enum!(Offer { 1 => Nothing, 2 => Match { rank, key, is_passed }, 3 => Outbid(time) });
wire_struct!(Scanned { time, examined, keys, resume_after, documents });
wire_struct!(Totals { documents, bytes });

wire_struct!(PlanRequest { vector_search, filter, sort, hints, outputs, limit, concern, explains });
wire_struct!(Planned { time, access, plans });
wire_struct!(Hints { hint, min, max });
wire_enum!(Hint { 1 => Natural(direction), 2 => Name(name), 3 => Pattern(key) });
wire_struct!(Access { legs, direction, is_sorted, is_covered, repeats });
wire_struct!(Leg { index, ranges });
wire_struct!(IndexId { 0 });
wire_enum!(IndexCommand {
    1 => List, 2 => Create(specs), 3 => Resume, 4 => Drop(names), 5 => Alter(name, options),
    6 => ClearPlans(shape), 7 => SetFilter(filter), 8 => ClearFilters(shape)
});
wire_struct!(IndexList { time, indexes, filters });
wire_struct!(IndexFilter { shape, indexes, description });
wire_struct!(IndexStatus { spec, is_ready, bytes, accesses, since_ms });

wire_enum!(ChangeKind {
    1 => Insert, 2 => Update, 3 => Replace, 4 => Delete, 5 => Ceiling, 6 => Indexes,
    7 => Prepare, 8 => Commit, 9 => End, 10 => Fence
});

wire_struct!(ReadChanges {
    after,
    from,
    close,
    wait_ms,
    bytes_max,
    wants_before,
    wants_indexes,
    wants_authors
});
wire_struct!(Changes { next, closed, has_more, changes, authors });
wire_struct!(Changed {
    offset,
    time,
    logged,
    closed,
    transaction,
    write_number,
    kind,
    document,
    description,
    previous,
    before,
    copied,
    has_several_writers
});

wire_struct!(Membership { id, began, router, view, holds_locks, has_joined, write_number });
wire_struct!(View { time, is_pinned });
wire_struct!(Joined { view, holds_locks });
wire_enum!(Command {
    1 => Join, 2 => Prepare(after, manifest), 3 => Query, 4 => Resolve(time), 5 => End,
    6 => CommitLocally(after, manifest)
});
wire_enum!(Status {
    1 => Done, 2 => Prepared(time, manifest), 3 => Committed(time), 4 => Aborted(why), 5 => Declined
});
wire_struct!(Manifest { participants, outputs });
wire_struct!(Outputs { events, offsets });
wire_struct!(GroupOffset { group, topic_id, partition, offset });
wire_struct!(Events { topic_id, partition, publisher, records });
wire_struct!(Event { key, value, headers });
wire_struct!(Publisher { id, epoch });
wire_struct!(Prepared { id, manifest, intents });

/// The bits of an intent's first byte that announce further fields. The others are its kind.
const INTENT_HAS_PROVENANCE: u8 = 0x80;
const INTENT_HAS_NUMBER: u8 = 0x40;

impl Wire for Intent {
    fn put(&self, out: &mut Vec<u8>) {
        let first = out.len();
        self.kind.put(out);
        self.key.put(out);
        self.document.put(out);
        self.description.put(out);
        self.previous.put(out);
        out[first] |= INTENT_HAS_NUMBER;
        self.write_number.put(out);
        if let Some(provenance) = &self.provenance {
            out[first] |= INTENT_HAS_PROVENANCE;
            provenance.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let first = u8::take(input)?;
        let has = |bit| first & bit != 0;
        let kind = first & !(INTENT_HAS_PROVENANCE | INTENT_HAS_NUMBER);
        Ok(Self {
            kind: ChangeKind::decode(vec![kind].into())?,
            key: Wire::take(input)?,
            document: Wire::take(input)?,
            description: Wire::take(input)?,
            previous: Wire::take(input)?,
            write_number: if has(INTENT_HAS_NUMBER) { Wire::take(input)? } else { 0 },
            provenance: has(INTENT_HAS_PROVENANCE).then(|| Wire::take(input)).transpose()?,
        })
    }
}

wire_struct!(Fence { generation, time });
wire_struct!(Error { maybe_applied, kind });
wire_enum!(ErrorKind {
    1 => UnknownShard, 2 => NotLeader(node), 3 => Unavailable(why), 4 => TimedOut, 5 => Failed(why),
    17 => Closed(fence)
});
wire_struct!(QueryError { code, message, details });

wire_struct!(Code { 0 });

#[cfg(test)]
mod tests;
