use crate::{
    Common, Request, Trait,
    command::{cursor, explain, index, read, write},
    compression::Compressor,
    fail_point::FailPoint,
    frame::{self, Frame, FrameError, Message},
    reply::{self, Envelope},
};
use millpond_bson::{Document, DocumentBuilder, Timestamp, Value, doc, value};
use millpond_query::{Code, Error, Result};
use millpond_shard::{Outcome, ReadConcern};
use proptest::prelude::*;

const BYTES_MAX: usize = 1 << 20;

fn message(opcode: u32, payload: &[u8]) -> Vec<u8> {
    let header = [16 + payload.len() as u32, 7, 0, opcode].map(u32::to_le_bytes);
    [header.as_flattened(), payload].concat()
}

fn op_msg(flags: u32, sections: &[Vec<u8>]) -> Vec<u8> {
    message(2013, &[&flags.to_le_bytes(), &sections.concat()[..]].concat())
}

fn body(document: &Document) -> Vec<u8> {
    [&[0], document.as_bytes()].concat()
}

fn sequence(name: &str, document: &Document, times: usize) -> Vec<u8> {
    let content = [name.as_bytes(), &[0], &document.as_bytes().repeat(times)].concat();
    [&[1], &(content.len() as u32 + 4).to_le_bytes()[..], &content].concat()
}

fn compressed(compressor: Compressor, payload: &[u8], declared: usize) -> Vec<u8> {
    let head = [2013, declared as u32].map(u32::to_le_bytes);
    let data = compressor.compress(payload).expect("it compresses");
    message(2012, &[head.as_flattened(), &[compressor as u8], &data].concat())
}

fn decode(bytes: Vec<u8>) -> Result<Message, FrameError> {
    Frame::new(bytes.into(), BYTES_MAX)?.decode()
}

fn request(bytes: Vec<u8>) -> Result<Request> {
    decode(bytes).expect("a valid frame").request
}

fn code<T>(result: Result<T>) -> i32 {
    result.err().map_or(0, |error| error.code.0)
}

#[test]
fn sequence_may_precede_the_body() -> Result<()> {
    let sections = [sequence("documents", &doc! {"a": 1}, 3), body(&doc! {"insert": "c"})];
    let message = decode(op_msg(2, &sections))?;
    assert!(!message.expects_reply);
    assert_eq!(write::insert(&message.request?)?.operations.len(), 3);
    Ok(())
}

#[test]
fn any_array_may_be_a_sequence() -> Result<()> {
    let sections = [body(&doc! {"aggregate": "c"}), sequence("pipeline", &doc! {"$skip": 1}, 2)];
    assert_eq!(read::aggregate(&request(op_msg(0, &sections))?)?.stages.len(), 2);
    Ok(())
}

#[test]
fn invalid_sections_fail_only_the_request() {
    let insert = || body(&doc! {"insert": "c"});
    let documents = |times| sequence("documents", &doc! {}, times);
    for (sections, expected) in [
        (vec![insert(), insert()], 17),
        (vec![documents(1)], 17),
        (vec![insert(), vec![2]], 17),
        (vec![insert(), vec![1, 3, 0, 0, 0]], 17),
        (vec![insert(), documents(1), documents(1)], 40413),
        (vec![insert(), documents(100_001)], 16),
        (vec![vec![0, 6, 0, 0, 0, 1, 0]], 22),
    ] {
        assert_eq!(code(request(op_msg(0, &sections))), expected);
    }
}

#[test]
fn checksum_and_required_flags_are_verified() {
    let mut bytes = op_msg(1, &[body(&doc! {"ping": 1}), vec![0; 4]]);
    assert!(decode(bytes.clone()).is_err());
    bytes.truncate(bytes.len() - 4);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    assert_eq!(code(request(bytes)), 0);
    assert!(decode(op_msg(4, &[body(&doc! {})])).is_err());
    assert!(decode(op_msg(1 << 16, &[body(&doc! {})])).is_ok());
}

#[test]
fn compressed_message_must_have_exactly_its_declared_size() -> Result<()> {
    let command = doc! {"ping": "x".repeat(5000)};
    let payload = &op_msg(0, &[body(&command)])[16..];
    for compressor in Compressor::ALL {
        for wrong in [0, payload.len() - 1, payload.len() + 1, BYTES_MAX, u32::MAX as usize] {
            assert!(decode(compressed(compressor, payload, wrong)).is_err(), "{compressor:?}");
        }
        let frame = Frame::new(compressed(compressor, payload, payload.len()).into(), BYTES_MAX)?;
        let echo = frame.reply_to().encode(command.clone()).concat();
        assert_eq!(echo.len() < 1000, compressor != Compressor::Noop);
        assert_eq!(frame.decode()?.request?.body(), &command);
        assert_eq!(request(echo)?.body(), &command);
    }
    Ok(())
}

#[test]
fn op_query_carries_only_the_handshake() -> Result<()> {
    let query = |command: Document| {
        request(message(
            2004,
            &[&b"\0\0\0\0admin.$cmd\0"[..], &[0; 8], command.as_bytes()].concat(),
        ))
    };
    let hello = query(doc! {"$query": {"isMaster": 1}})?;
    assert_eq!(hello.body(), &doc! {"isMaster": 1, "$db": "admin"});
    assert_eq!(code(query(doc! {"find": "c"})), 352);
    Ok(())
}

proptest! {
    #[test]
    fn damaged_messages_do_not_panic(edits in prop::collection::vec(any::<(usize, u8)>(), 1..4)) {
        let statement = doc! {"q": {}, "u": [], "hint": {"_id": 1}};
        let mut bytes =
            op_msg(0, &[body(&doc! {"update": "c"}), sequence("updates", &statement, 2)]);
        for (at, byte) in edits {
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        if let Ok(Some(len)) = frame::complete_len(&bytes, BYTES_MAX)
            && let Ok(Message { request: Ok(request), .. }) = decode(bytes[..len].to_vec())
        {
            let _ = write::update(&request);
        }
    }
}

#[test]
fn invalid_arguments_have_the_codes_of_mongodb() {
    for (command, expected) in [
        (doc! {"find": "c", "limit": null, "skip": 2.9, "comment": 1}, 0),
        (doc! {"find": "c", "fliter": {}}, 40415),
        (doc! {"find": "c", "filter": {}, "filter": {}}, 40413),
        (doc! {"find": "c", "filter": null}, 14),
        (doc! {"find": "c", "skip": -1}, 2),
        (doc! {"find": "c", "hint": 1}, 9),
        (doc! {"find": "c", "tailable": true, "sort": {"a": 1}}, 2),
        (doc! {"getMore": 1, "collection": "c"}, 14),
        (doc! {"getMore": 1_i64}, 40414),
        (doc! {"delete": "c", "deletes": []}, 16),
        (doc! {"delete": "c", "deletes": [null]}, 14),
        (doc! {"delete": "c", "deletes": [{"q": {}, "limit": 2}]}, 9),
        (doc! {"findAndModify": "c", "remove": true, "new": true}, 9),
        (
            doc! {
                "bulkWrite": 1, "ops": [{"insert": 1, "document": {}}], "nsInfo": [{"ns": "a.b"}]
            },
            2,
        ),
        (doc! {"create": "c", "capped": false, "validator": {}}, 0),
        (doc! {"create": "c", "validator": {"a": 1}, "timeseries": {"timeField": "t"}}, 72),
        (doc! {"create": "c", "capped": true}, 72),
        (doc! {"create": "c", "capped": true, "size": 0}, 2),
        (doc! {"create": "c", "clusteredIndex": {"key": {"_id": 1}}}, 40414),
        (doc! {"createIndexes": "c", "indexes": [{"key": {"_id": 1}, "name": "n"}]}, 0),
        (doc! {"createIndexes": "c", "indexes": []}, 2),
        (doc! {"explain": {"explain": {"find": "c"}}}, 20),
    ] {
        let request = &Request::from(command.clone());
        let found = match request.name() {
            "find" => code(read::find(request)),
            "getMore" => code(cursor::get_more(request)),
            "delete" => code(write::delete(request)),
            "findAndModify" => code(write::find_and_modify(request)),
            "bulkWrite" => code(write::bulk_write(request)),
            "create" => code(crate::command::create::create(request, 0)),
            "createIndexes" => code(index::create_indexes(request)),
            _ => code(explain::explain(request)),
        };
        assert_eq!(found, expected, "{command}");
    }
}

fn with_common(name: &str, value: Value) -> Request {
    doc! {"command": 1, name: value, "$db": "shop"}.into()
}

#[test]
fn common_arguments_must_suit_the_command() {
    for (name, value, expected) in [
        ("readConcern", value!({"level": "majority"}), 0),
        ("readConcern", value!({"level": "snapshot"}), 72),
        ("writeConcern", value!({}), 72),
        ("txnNumber", value!(1_i64), 50768),
        ("autocommit", value!(false), 72),
        ("maxTimeMS", value!(0.5), 9),
        ("apiVersion", value!("2"), 322),
    ] {
        assert_eq!(
            code(Common::parse(&with_common(name, value), &[Trait::Reads])),
            expected,
            "{name}"
        );
    }
}

#[test]
fn read_concern_selects_the_state() -> Result<()> {
    let time = Timestamp::from_bits(9);
    for (concern, state) in [
        (value!({"afterClusterTime": time}), ReadConcern::After(time.into())),
        (value!({"level": "snapshot", "atClusterTime": time}), ReadConcern::At(time.into())),
        (value!({"level": "linearizable"}), ReadConcern::Linearizable),
    ] {
        let request = with_common("readConcern", concern);
        let common = Common::parse(&request, &[Trait::Reads, Trait::Snapshot])?;
        assert_eq!(common.read_concern.state, state);
    }
    Ok(())
}

#[test]
fn write_concern_beyond_the_majority_is_not_confirmed() -> Result<()> {
    for (w, replicas, expected) in
        [(value!(2), 3, 0), (value!(3), 3, 100), (value!(2), 1, 100), (value!("east"), 3, 79)]
    {
        let request = with_common("writeConcern", value!({"w": w}));
        let concern =
            Common::parse(&request, &[Trait::Writes])?.write_concern.expect("it is given");
        assert_eq!(code(concern.check(|| replicas)), expected);
    }
    Ok(())
}

#[test]
fn only_transient_errors_of_retryable_writes_are_labelled() {
    let is_labelled = |is_retryable_write, code| {
        let envelope = Envelope { is_retryable_write, ..Envelope::default() };
        envelope.seal(Err(Error::new(code, ""))).contains_key("errorLabels")
    };
    assert!(is_labelled(true, Code::HOST_UNREACHABLE));
    assert!(!is_labelled(false, Code::HOST_UNREACHABLE) && !is_labelled(true, Code::DUPLICATE_KEY));
}

#[test]
fn reply_with_many_errors_keeps_every_code_and_stays_small() -> Result<()> {
    let error = Some(Box::new(Error::bad_value("x".repeat(4000))));
    let outcomes = vec![Outcome { error, ..Outcome::default() }; 5000];
    let reply = reply::write::batch(write::Kind::Insert, &outcomes).map(DocumentBuilder::finish)?;
    assert!(reply.byte_len() < 2 << 20);
    assert_eq!(
        reply.get("writeErrors").and_then(|all| all.as_array()).map(|all| all.len()),
        Some(5000)
    );
    Ok(())
}

#[test]
fn fail_point_counts_only_matching_commands() -> Result<()> {
    let data = doc! {"failCommands": ["find"], "appName": "a", "errorCode": 6};
    let command = doc! {"configureFailPoint": "failCommand", "mode": {"times": 1}, "data": data};
    let mut point = FailPoint::parse(&command.into())?;
    let calls = [("ping", "a"), ("find", "b"), ("find", "a"), ("find", "a")];
    let failed = calls.map(|(name, application)| point.trigger(&[name], application).is_some());
    assert_eq!(failed, [false, false, true, false]);
    Ok(())
}
