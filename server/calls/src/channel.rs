//! What both ends of a call link do: send, receive, and detect that the other end has failed.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use millpond_resources::MemoryPermit;
use millpond_runtime::{ConnRead, ConnWrite, Rt, Runtime};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    time::Duration,
};
use tokio::sync::Notify;

/// Maximum size of a body: a statement and its variables of 16 MiB each, and a reserve.
pub(super) const BODY_BYTES_MAX: usize = 48 << 20;
const HEAD_BYTES: usize = 12;
/// Size of the receive buffer, and up to which small messages are joined for one send.
const BUFFER_BYTES: usize = 32 << 10;
pub(super) const HEARTBEAT_ID: u64 = 0;
/// Interval between heartbeats. Timeouts count these, so that a pause of this process ends no link.
const TICK: Duration = Duration::from_millis(500);
/// Ticks for which a receive may wait.
const RECEIVE_TICKS_MAX: u32 = 6;
/// Ticks for which a send may wait. The other end stops reading while it lacks memory.
const SEND_TICKS_MAX: u32 = 60;

/// A request or a response.
#[derive(Debug, Default)]
pub struct Message {
    /// The number of the call on its link; 0 for a heartbeat.
    pub id: u64,
    /// The encoded request or response.
    pub body: Bytes,
    /// Memory that is released with the message.
    pub permit: Option<MemoryPermit>,
}

/// One end of a call link.
#[derive(Default)]
pub struct Channel {
    /// Unsent messages. Each has a permit, or a caller that waits for it.
    queue: RefCell<VecDeque<Message>>,
    queued: Notify,
    sending: Stall,
    receiving: Stall,
}

impl Channel {
    /// Queues a message for sending.
    pub fn push(&self, message: Message) {
        self.queue.borrow_mut().push_back(message);
        self.queued.notify_one();
    }

    /// Removes a message unless sending it has begun. Returns whether it did.
    pub(super) fn withdraw(&self, id: u64) -> bool {
        let mut queue = self.queue.borrow_mut();
        queue.iter().position(|message| message.id == id).and_then(|at| queue.remove(at)).is_some()
    }

    /// Sends the queued messages until the socket fails, and returns its error.
    pub async fn send_to(&self, socket: &mut impl ConnWrite) -> String {
        loop {
            let (pieces, _permits) = self.next_pieces();
            if pieces.is_empty() {
                self.queued.notified().await;
            } else if let Err(error) = self.sending.during(socket.send(&pieces)).await {
                return error.to_string();
            }
        }
    }

    /// Dequeues the bytes of one send. A large body is not copied, and comes last.
    fn next_pieces(&self) -> (Vec<Bytes>, Vec<MemoryPermit>) {
        let (mut joined, mut permits) = (Vec::new(), Vec::new());
        while joined.len() < BUFFER_BYTES
            && let Some(message) = self.queue.borrow_mut().pop_front()
        {
            permits.extend(message.permit);
            joined.put_u32_le(message.body.len() as u32);
            joined.put_u64_le(message.id);
            if message.body.len() > BUFFER_BYTES {
                return (vec![joined.into(), message.body], permits);
            }
            joined.put_slice(&message.body);
        }
        (if joined.is_empty() { Vec::new() } else { vec![joined.into()] }, permits)
    }

    /// Queues heartbeats until the other end stalls, and returns how it did.
    pub async fn keep_alive(&self, rt: &Runtime) -> String {
        loop {
            if self.queue.borrow().is_empty() {
                self.push(Message { id: HEARTBEAT_ID, ..Message::default() });
            }
            rt.sleep(TICK).await;
            if self.receiving.tick() > RECEIVE_TICKS_MAX {
                return "it sends no heartbeats".into();
            }
            if self.sending.tick() > SEND_TICKS_MAX {
                return "it does not read".into();
            }
        }
    }
}

/// The ticks for which a socket operation has waited; `None` between operations.
#[derive(Default)]
struct Stall(Cell<Option<u32>>);

impl Stall {
    async fn during<T>(&self, operation: impl Future<Output = T>) -> T {
        self.0.set(Some(0));
        let result = operation.await;
        self.0.set(None);
        result
    }

    fn tick(&self) -> u32 {
        self.0.set(self.0.get().map(|ticks| ticks + 1));
        self.0.get().unwrap_or(0)
    }
}

/// What precedes a body.
pub struct Head {
    /// The number of the call on its link; 0 for a heartbeat.
    pub id: u64,
    /// The length of the body that follows.
    pub body_bytes: usize,
}

/// The receiving side of a channel. Any error ends the link.
pub struct Inbox<'a, S> {
    channel: &'a Channel,
    socket: &'a mut S,
    buffer: BytesMut,
}

impl<'a, S: ConnRead> Inbox<'a, S> {
    /// Receives from `socket`, after the bytes that are already in `buffer`.
    pub fn new(channel: &'a Channel, socket: &'a mut S, buffer: BytesMut) -> Self {
        Self { channel, socket, buffer }
    }

    /// Receives the head of the next message that is not a heartbeat.
    pub async fn next_head(&mut self) -> Result<Head, String> {
        loop {
            let head = self.any_head().await?;
            if head.id != HEARTBEAT_ID {
                return Ok(head);
            }
        }
    }

    pub(super) async fn any_head(&mut self) -> Result<Head, String> {
        while self.buffer.len() < HEAD_BYTES {
            self.buffer.reserve(BUFFER_BYTES - self.buffer.len());
            Self::receive(self.channel, self.socket, &mut self.buffer).await?;
        }
        let (body_bytes, id) = (self.buffer.get_u32_le() as usize, self.buffer.get_u64_le());
        if body_bytes > BODY_BYTES_MAX || (id == HEARTBEAT_ID && body_bytes > 0) {
            return Err(format!("it announced a message of {body_bytes} bytes"));
        }
        Ok(Head { id, body_bytes })
    }

    /// Receives `len` bytes into an allocation of their own.
    pub async fn bytes(&mut self, len: usize) -> Result<Bytes, String> {
        let mut body = BytesMut::with_capacity(len);
        body.put((&mut self.buffer).take(len));
        while body.len() < len {
            Self::receive(self.channel, self.socket, &mut body).await?;
        }
        // An allocation may be larger than requested.
        self.buffer.extend_from_slice(&body[len..]);
        body.truncate(len);
        Ok(body.freeze())
    }

    async fn receive(channel: &Channel, socket: &mut S, into: &mut BytesMut) -> Result<(), String> {
        match channel.receiving.during(socket.recv(into)).await {
            Ok(0) => Err("it closed the connection".into()),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}
