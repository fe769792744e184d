//! Clients that execute steps and check the responses.

use super::steps::{Action, Step, frame};
use bytes::{Buf, Bytes, BytesMut};
use millpond_kafka::{
    Api,
    versions::{self, API_VERSIONS, FETCH, METADATA, PRODUCE},
};
use millpond_runtime::{
    Conn, ConnRead, ConnWrite, Rt, Runtime, SchedulingClass, SocketWrite, rt::timeout,
};
use std::{cell::RefCell, collections::VecDeque, net::SocketAddr, rc::Rc, time::Duration};

const JOIN_GROUP: Api = Api::named("JoinGroup");
const SYNC_GROUP: Api = Api::named("SyncGroup");

/// Send timeout. After it, the server is assumed to have stopped reading until pending responses
/// complete.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Response timeout for non-blocking requests. It allows for requests with many catalog changes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Upper bound on the size of a response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Protocol state of a connection.
#[derive(Default)]
struct ConnState {
    buf: BytesMut,
    /// Correlation IDs and API keys of the pending requests.
    waiting: VecDeque<(i32, i16)>,
    /// Whether malformed data was sent, so that responses can no longer be checked.
    desynced: bool,
    /// Whether a request has been sent.
    begun: bool,
    ended: bool,
}

impl ConnState {
    /// Consumes and checks the complete responses in the buffer.
    fn check_responses(&mut self) {
        while let Some(len) =
            self.buf.first_chunk::<4>().map(|len| u32::from_be_bytes(*len) as usize)
        {
            assert!(
                self.desynced || (4..RESPONSE_BYTES_MAX).contains(&len),
                "invalid response length {len}"
            );
            if self.desynced || self.buf.len() < 4 + len {
                return;
            }
            let mut response = self.buf.split_to(4 + len);
            response.advance(4);
            self.on_response(response.get_i32());
        }
    }

    /// Checks that responses are in request order. Produce requests with `acks=0` get none.
    fn on_response(&mut self, number: i32) {
        while let Some((next, key)) = self.waiting.pop_front() {
            if next == number {
                return;
            }
            assert_eq!(key, PRODUCE.key, "response {number} skipped request {next}");
        }
        panic!("response {number} has no request");
    }

    /// Returns whether all required responses have arrived.
    fn is_done(&self) -> bool {
        let first = self.waiting.iter().find(|(_, key)| *key != PRODUCE.key);
        // A blocking request may wait for its full timeout, and delays all later responses.
        let waits =
            first.is_none_or(|(_, key)| [FETCH.key, JOIN_GROUP.key, SYNC_GROUP.key].contains(key));
        self.ended || self.desynced || waits
    }
}

struct Connection {
    write: SocketWrite,
    state: Rc<RefCell<ConnState>>,
    stuck: bool,
}

impl Drop for Connection {
    fn drop(&mut self) {
        // The reader task then sees EOF and drops the read half.
        self.write.shutdown();
    }
}

/// The clients of an input.
pub(crate) struct Clients {
    rt: Runtime,
    at: SocketAddr,
    open: [Option<Connection>; 2],
    number: i32,
}

impl Clients {
    /// Creates the clients, which connect on first use.
    pub(crate) fn new(rt: Runtime, at: SocketAddr) -> Self {
        Self { rt, at, open: [None, None], number: 0 }
    }

    async fn connection(&mut self, on: usize) -> &mut Connection {
        if self.open[on].is_none() {
            let (mut read, write) = self.rt.dial(self.at).await.expect("it listens").split();
            let state: Rc<RefCell<ConnState>> = Rc::default();
            let here = Rc::downgrade(&state);
            self.rt.spawn("client", SchedulingClass::Serve, async move {
                let mut buf = BytesMut::with_capacity(64 << 10);
                loop {
                    let got = read.recv(&mut buf).await.unwrap_or(0);
                    let Some(state) = here.upgrade() else { return };
                    let mut state = state.borrow_mut();
                    state.buf.extend_from_slice(&buf);
                    state.ended = got == 0;
                    state.check_responses();
                    if state.ended {
                        return;
                    }
                    buf.clear();
                    buf.reserve(64 << 10);
                }
            });
            self.open[on] = Some(Connection { write, state, stuck: false });
        }
        self.open[on].as_mut().expect("made just now")
    }

    async fn send(&mut self, on: usize, bytes: Vec<u8>) {
        let rt = self.rt.clone();
        let connection = self.connection(on).await;
        if !connection.stuck && !bytes.is_empty() {
            // Ignore send errors: the reader task detects a closed connection.
            connection.stuck =
                timeout(&rt, SEND_TIMEOUT, connection.write.send(&[Bytes::from(bytes)]))
                    .await
                    .is_err();
            connection.state.borrow_mut().desynced |= connection.stuck;
        }
    }

    /// Executes a step.
    pub(crate) async fn execute(&mut self, Step { on, action: what }: Step) {
        match what {
            Action::Request(key, version, body, bytewise) => {
                self.send_request(on, (key, version), &body, bytewise).await
            }
            Action::WrongLength(lie, key, version, body) => {
                let mut bytes = frame(0, key, version, &body);
                let len = match lie {
                    i8::MIN => i32::MAX,
                    -127 => i32::MIN,
                    -126 => -1,
                    127 => 4 << 20,
                    126 => (16 << 20) - 1,
                    by => (bytes.len() as i32 - 4 + i32::from(by)).max(0),
                };
                bytes[..4].copy_from_slice(&len.to_be_bytes());
                self.connection(on).await.state.borrow_mut().desynced = true;
                self.send(on, bytes).await;
            }
            Action::Raw(bytes) => {
                self.connection(on).await.state.borrow_mut().desynced = true;
                self.send(on, bytes).await;
            }
            Action::Sleep(ms) => self.rt.sleep(Duration::from_millis(ms)).await,
            Action::Close => self.open[on] = None,
        }
    }

    async fn send_request(
        &mut self,
        on: usize,
        (key, version): (i16, i16),
        body: &[u8],
        bytewise: bool,
    ) {
        self.number += 1;
        let number = self.number;
        let state = Rc::clone(&self.connection(on).await.state);
        // A connection that starts with an unknown API key is treated as the native protocol.
        let is_first = !std::mem::replace(&mut state.borrow_mut().begun, true);
        state.borrow_mut().desynced |= is_first && versions::api(key).is_err();
        state.borrow_mut().waiting.push_back((number, key));
        let bytes = frame(number, key, version, body);
        if bytewise {
            for byte in bytes {
                self.send(on, vec![byte]).await;
            }
        } else {
            self.send(on, bytes).await;
        }
    }

    /// Waits for the responses and disconnects.
    pub(crate) async fn finish(&mut self) {
        let mut left = RESPONSE_TIMEOUT;
        while !self.open.iter().flatten().all(|connection| connection.state.borrow().is_done()) {
            let waiting: Vec<_> =
                self.open.iter().flatten().map(|c| c.state.borrow().waiting.clone()).collect();
            left = left
                .checked_sub(POLL_INTERVAL)
                .unwrap_or_else(|| panic!("neither answered nor closed: {waiting:?}"));
            self.rt.sleep(POLL_INTERVAL).await;
        }
        self.open = [None, None];
    }

    /// Asserts that a well-behaved client is served.
    pub(crate) async fn probe(&mut self) {
        self.send_request(0, (API_VERSIONS.key, 0), &[], false).await;
        self.send_request(0, (METADATA.key, 1), &[0, 0, 0, 0], false).await;
        let state = Rc::clone(&self.connection(0).await.state);
        let served = async {
            while !state.borrow().waiting.is_empty() && !state.borrow().ended {
                self.rt.sleep(POLL_INTERVAL).await;
            }
        };
        timeout(&self.rt, Duration::from_secs(10), served).await.expect("a new client is served");
        assert!(!state.borrow().ended, "a new client is closed");
    }
}
