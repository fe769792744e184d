//! Raw clients of the native protocol: a blocking client, and a swarm of connections driven by one
//! thread.

use crate::{
    bounded::node::Measured,
    harness::{
        node::CORES,
        wait::{TIMEOUT, holds, until},
    },
};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use millpond_wire::{
    VERSION,
    frame::{Decoder, Flags, Frame, encode},
    messages::{
        Acks, CreateTopic, Failure, Hello, Kind, Produce, ProduceBatch, ProduceReply, Setting,
        TopicReply,
    },
};
use prost::Message;
use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

/// Larger than any frame that a server sends.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// Outcome of a request.
#[derive(Debug)]
pub(crate) enum Response {
    Reply(Frame),
    Failed(Failure),
    /// The server has closed the connection.
    Closed,
}

impl Response {
    /// Returns the failure. Panics on any other outcome.
    pub(crate) fn failure(self) -> Failure {
        match self {
            Self::Failed(failure) => failure,
            other => panic!("a failure was expected: {other:?}"),
        }
    }
}

/// A frame, with its payload.
pub(crate) fn frame(kind: Kind, message: &impl Message, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::from(&encode(kind, Flags::REQUEST, 7, message, payload.len())[..]);
    bytes.extend_from_slice(payload);
    bytes.freeze()
}

/// The first frame of a connection.
pub(crate) fn hello() -> Bytes {
    let hello = Hello {
        version_min: VERSION,
        version_max: VERSION,
        client_id: "tests".into(),
        software: "tests".into(),
        from_node: 0,
    };
    frame(Kind::Hello, &hello, &[])
}

/// A batch of one record.
pub(crate) fn batch(value: &[u8]) -> BytesMut {
    compressed_batch(value, Compression::None)
}

/// Builds a compressed batch of one record.
pub(crate) fn compressed_batch(value: &[u8], codec: Compression) -> BytesMut {
    let mut builder = Builder::new(codec, value.len() + 100);
    builder.append(1_700_000_000_000, Some(b"key"), Some(value), NO_HEADERS);
    builder.build(None).expect("there is memory")
}

/// The frame that appends these batches to a partition of a topic.
pub(crate) fn produce<B: AsRef<[u8]>>(topic: &str, partition: u32, batches: &[B]) -> Bytes {
    let one = |batch: &B| ProduceBatch {
        topic: topic.into(),
        partition,
        len: batch.as_ref().len() as u32,
    };
    let message = Produce { batches: batches.iter().map(one).collect(), acks: Acks::All as i32 };
    let payload: Vec<u8> = batches.iter().flat_map(|batch| batch.as_ref()).copied().collect();
    frame(Kind::Produce, &message, &payload)
}

/// One connection, used by one thread.
pub(crate) struct Client {
    stream: TcpStream,
    buf: BytesMut,
}

impl Client {
    /// Connects without a handshake.
    pub(crate) fn connect_raw(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_nodelay(true).expect("a socket");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a socket");
        Self { stream, buf: BytesMut::new() }
    }

    /// Connects and completes the handshake.
    pub(crate) fn connect(address: &str) -> Self {
        let mut client = Self::connect_raw(address);
        client.write(&hello());
        assert!(matches!(client.read_response(), Response::Reply(_)), "handshake succeeds");
        client
    }

    /// Sends arbitrary bytes and ignores errors. The next read detects a closed connection.
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    /// Reads the next response. Panics on timeout.
    pub(crate) fn read_response(&mut self) -> Response {
        let decoder = Decoder { frame_bytes_max: FRAME_BYTES_MAX };
        let mut piece = vec![0; 64 << 10];
        loop {
            if let Some(frame) = decoder.decode(&mut self.buf).expect("frames come from the server")
            {
                if frame.flags.is_failure() {
                    return Response::Failed(Failure::decode(frame.meta).expect("a failure"));
                }
                return Response::Reply(frame);
            }
            match self.stream.read(&mut piece) {
                Ok(0) => return Response::Closed,
                Ok(n) => self.buf.extend_from_slice(&piece[..n]),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    panic!("no answer within {TIMEOUT:?}")
                }
                Err(_) => return Response::Closed,
            }
        }
    }

    /// Reads until the server closes the connection.
    pub(crate) fn read_until_closed(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        self.stream.read_to_end(&mut rest).expect("it is closed in time");
        rest
    }

    /// Sends a request and waits for its response.
    pub(crate) fn request(&mut self, kind: Kind, message: &impl Message) -> Response {
        self.write(&frame(kind, message, &[]));
        self.read_response()
    }

    /// Like `request`, but decodes the reply and panics on failure.
    pub(crate) fn get<M: Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl Message,
    ) -> (M, BytesMut) {
        match self.request(kind, message) {
            Response::Reply(frame) => {
                (frame.message().expect("a reply of the expected type"), frame.payload)
            }
            other => panic!("{kind:?} from {:?}: {other:?}", self.stream.local_addr()),
        }
    }

    /// Creates a topic with unlimited retention.
    pub(crate) fn create(&mut self, name: &str, partitions: u32) {
        let settings =
            vec![Setting { name: "retention.ms".into(), value: "-1".into(), is_default: false }];
        let create =
            CreateTopic { name: name.into(), partitions, settings, ..CreateTopic::default() };
        let (_, _): (TopicReply, _) = self.get(Kind::CreateTopic, &create);
    }

    /// Appends batches, waits until all are synced, and returns the results.
    pub(crate) fn produce<B: AsRef<[u8]>>(
        &mut self,
        topic: &str,
        partition: u32,
        batches: &[B],
    ) -> ProduceReply {
        self.write(&produce(topic, partition, batches));
        match self.read_response() {
            Response::Reply(frame) => frame.message().expect("a produce reply"),
            other => panic!("produce from {:?}: {other:?}", self.stream.local_addr()),
        }
    }
}

/// Fills the server's caches by producing about `bytes` across the partitions of the topic `full`.
pub(crate) fn fill(node: &Measured, bytes: usize) {
    const BATCH_BYTES: usize = 60_000;
    let mut client = Client::connect(&node.address());
    client.create("full", 2);
    let noise: Vec<u8> = (0..BATCH_BYTES as u64)
        .map(|n| (n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40) as u8)
        .collect();
    let batches: Vec<BytesMut> = (0..8).map(|_| batch(&noise)).collect();
    let rounds = bytes / (2 * batches.len() * BATCH_BYTES) + 1;
    for _ in 0..rounds {
        for partition in 0..2 {
            let reply = client.produce("full", partition, &batches);
            assert!(reply.results.iter().all(|r| r.failure.is_none()), "{reply:?}");
        }
    }
}

/// A set of non-blocking connections, each with its own data to send.
pub(crate) struct Swarm {
    members: Vec<Member>,
}

struct Member {
    stream: TcpStream,
    out: Bytes,
    closed: bool,
}

/// Time without progress after which sending stops.
const STUCK_AFTER: Duration = Duration::from_millis(700);

impl Swarm {
    /// Opens `count` connections across all cores and completes their handshakes. Later responses
    /// are left unread.
    pub(crate) fn connect(node: &Measured, count: usize) -> Self {
        let mut swarm = Self::connect_raw(node, count);
        let handshake = hello();
        for member in &mut swarm.members {
            member.stream.write_all(&handshake).expect("the handshake fits in the socket buffer");
        }
        for member in &mut swarm.members {
            let mut client = Client {
                stream: member.stream.try_clone().expect("a socket"),
                buf: BytesMut::new(),
            };
            client.stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
            assert!(matches!(client.read_response(), Response::Reply(_)), "handshake succeeds");
        }
        swarm.members.iter().for_each(|m| m.stream.set_nonblocking(true).expect("a socket"));
        swarm
    }

    /// Like `connect`, but without handshakes.
    pub(crate) fn connect_raw(node: &Measured, count: usize) -> Self {
        let one = |n: usize| {
            let stream = TcpStream::connect(node.core_address((n % usize::from(CORES)) as u16))
                .expect("it listens");
            stream.set_nodelay(true).expect("a socket");
            Member { stream, out: Bytes::new(), closed: false }
        };
        Self { members: (0..count).map(one).collect() }
    }

    /// Sets the data that each connection will send, by index.
    pub(crate) fn set_output(&mut self, bytes: impl Fn(usize) -> Bytes) {
        for (n, member) in self.members.iter_mut().enumerate() {
            member.stream.set_nonblocking(true).expect("a socket");
            member.out = bytes(n);
        }
    }

    /// Sends until all data is sent, there is no progress for [`STUCK_AFTER`], or `at_most`
    /// elapses. Marks the connections that the server has closed.
    pub(crate) fn push(&mut self, at_most: Duration) {
        let until = Instant::now() + at_most;
        let mut moved = Instant::now();
        while self.members.iter().any(|m| !m.closed && !m.out.is_empty()) {
            let now = Instant::now();
            if now > until || now - moved > STUCK_AFTER {
                return;
            }
            let mut any = false;
            for member in self.members.iter_mut().filter(|m| !m.closed && !m.out.is_empty()) {
                match member.stream.write(&member.out) {
                    Ok(n) => {
                        any |= n > 0;
                        member.out = member.out.slice(n..);
                    }
                    Err(e)
                        if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                    Err(_) => member.closed = true,
                }
            }
            if any {
                moved = Instant::now();
            } else {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    /// Reads up to `bytes` from each connection and returns the total read.
    pub(crate) fn read_some(&mut self, bytes: usize) -> usize {
        let mut piece = vec![0; bytes];
        let mut all = 0;
        for member in self.members.iter_mut().filter(|m| !m.closed) {
            match member.stream.read(&mut piece) {
                Ok(0) => member.closed = true,
                Ok(n) => all += n,
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(_) => member.closed = true,
            }
        }
        all
    }

    /// Waits until the server has closed all of them.
    pub(crate) fn wait_until_closed(&mut self) {
        until("the server closes them", || {
            self.read_some(64 << 10);
            holds(self.members.iter().all(|m| m.closed), self.alive())
        });
    }

    /// Returns the number of connections not known to be closed.
    pub(crate) fn alive(&self) -> usize {
        self.members.iter().filter(|m| !m.closed).count()
    }
}
