//! A stream of MongoDB messages, through framing, decompression and every command's parser.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use millpond_mongo::{
    Common, Request, STATEMENTS_MAX, Trait,
    command::{
        coll_mod, collection, connection, create, cursor, diagnostic, explain, index, read,
        session, write,
    },
    fail_point::FailPoint,
    frame::{self, Frame},
    reply::Envelope,
};

const BYTES_MAX: usize = 1 << 20;

fn parse(request: &Request) {
    let _ =
        Common::parse(request, &[Trait::Reads, Trait::Snapshot, Trait::Writes, Trait::Retryable]);
    for parser in [write::insert, write::update, write::delete] {
        if let Ok(writes) = parser(request) {
            assert!((1..=STATEMENTS_MAX).contains(&writes.operations.len()));
        }
    }
    if let Ok(bulk) = write::bulk_write(request) {
        assert!(bulk.writes.operations.iter().all(|one| one.target < bulk.namespaces.len()));
    }
    if let Ok((writes, _)) = write::find_and_modify(request) {
        assert!(writes.is_single());
    }
    let _ = (read::find(request), read::count(request), read::distinct(request));
    let _ = (read::aggregate(request), explain::explain(request), FailPoint::parse(request));
    let _ = (cursor::get_more(request), cursor::kill_cursors(request));
    let _ = (create::create(request, 0), collection::drop(request), collection::compact(request));
    let _ = coll_mod::coll_mod(request, 0).map(|change| change.apply(&Default::default()));
    let _ = (collection::clone_as_capped(request), collection::validate_metadata(request));
    let _ = (collection::rename(request), collection::drop_database(request));
    let _ = (collection::list_collections(request), collection::list_databases(request));
    let _ = (index::create_indexes(request), index::drop_indexes(request));
    let _ = (index::list_indexes(request), diagnostic::scale(request));
    let _ = (connection::hello(request), connection::authenticate(request));
    let _ = (connection::sasl_start(request), connection::sasl_continue(request));
    let _ = (session::sessions(request), session::users(request));
}

fuzz_target!(|data: &[u8]| {
    let mut stream = Bytes::copy_from_slice(data);
    while let Ok(Some(len)) = frame::complete_len(&stream, BYTES_MAX) {
        let Ok(frame) = Frame::new(stream.split_to(len), BYTES_MAX) else { return };
        assert!(frame.decoded_bytes() <= BYTES_MAX);
        let reply_to = frame.reply_to();
        let Ok(message) = frame.decode() else { return };
        let result = message.request.inspect(parse).map(|_| Default::default());
        let reply = reply_to.encode(Envelope::default().seal(result)).concat();
        assert_eq!(frame::complete_len(&reply, BYTES_MAX), Ok(Some(reply.len())));
    }
});
