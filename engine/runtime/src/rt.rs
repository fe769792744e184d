//! The runtime traits. All futures are `!Send`: a task stays on the core that spawned it.
//!
//! All backends give the same guarantees. They reject unaligned disk access ([`check_aligned`]). A
//! write is durable only after [`File::sync`] returns, and a create, rename or remove only after
//! [`Rt::sync_dir`] returns.

use crate::{CoreId, IoError, Result, limits::BLOCK_BYTES};
use bytes::{Bytes, BytesMut};
use std::{
    future::Future,
    net::SocketAddr,
    ops::Deref,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

/// Monotonic time in nanoseconds since an arbitrary start.
pub type Nanos = u64;

/// Scheduling class of a task, which selects its run queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulingClass {
    /// Like [`SchedulingClass::Serve`], but runs first. For short tasks that others wait for, such
    /// as the journal writer.
    First,
    /// Latency-sensitive work: requests, Raft. 1000 shares.
    Serve,
    /// Deferrable work: flushes, compaction, retention. 100 shares.
    Background,
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// An existing file, to read.
    Read,
    /// An existing file, to read and write.
    ReadWrite,
    /// A new empty file, to read and write; an existing one of the name is emptied.
    Create,
}

/// Free and total space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Space available to this process.
    pub free: u64,
    /// Used and available space. Reserved blocks count as neither, as in the `Use%` of `df`.
    pub total: u64,
}

/// The runtime of one core: clocks, randomness, tasks, files and sockets. Cheap to clone.
pub trait Rt: Clone + 'static {
    /// A file opened by [`Rt::open`].
    type File: File;
    /// A connection, dialled or accepted.
    type Conn: Conn;
    /// A listening socket.
    type Listener: Listener<Conn = Self::Conn>;

    /// The core that this handle belongs to.
    fn core(&self) -> CoreId;
    /// Monotonic time: leases, timeouts, rates.
    fn mono(&self) -> Nanos;
    /// Milliseconds since 1970. May jump in either direction: labels and retention only.
    fn wall_ms(&self) -> i64;
    /// 64 seeded random bits. Not for secrets.
    fn rand(&self) -> u64;
    /// Whether this core's CPU has recently been contended, in which case optional work such as
    /// compression should be skipped. False if unknown.
    fn is_cpu_contended(&self) -> bool;

    /// Waits at least `d`.
    fn sleep(&self, d: Duration) -> impl Future<Output = ()> + 'static;
    /// Yields to other tasks unconditionally.
    fn yield_now(&self) -> impl Future<Output = ()> + 'static;
    /// Yields if the time slice has expired. Call it at least every 200 µs of computation.
    fn yield_if_needed(&self) -> impl Future<Output = ()> + 'static;

    /// Spawns a detached task on this core. A panic in it halts the node, because it may leave
    /// state shared with other tasks half updated.
    fn spawn(
        &self,
        name: &'static str,
        class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    );
    /// Runs `job` on the thread pool. Use it for work that would block a core for more than about
    /// 200 µs, such as compression. The queue is bounded; callers wait for capacity.
    fn offload<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T>> + 'static;
    /// Stops the node at once, without another write: a failed sync, a broken invariant. Exit code
    /// 70 (EX_SOFTWARE).
    fn halt(&self, why: &str) -> !;

    /// Opens a file for O_DIRECT access.
    fn open(&self, path: &Path, how: Open) -> impl Future<Output = Result<Self::File>>;
    /// Renames a file, replacing any existing target.
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = Result<()>>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> impl Future<Output = Result<()>>;
    /// Returns a file's hard link count. It can exceed 1 after a crash if the file system restores
    /// the old name of a renamed file.
    fn links(&self, path: &Path) -> impl Future<Output = Result<u64>>;
    /// Creates a directory and its parents; existing ones are fine.
    fn create_dir_all(&self, dir: &Path) -> impl Future<Output = Result<()>>;
    /// Removes an empty directory.
    fn remove_dir(&self, dir: &Path) -> impl Future<Output = Result<()>>;
    /// The names in a directory, sorted.
    fn list(&self, dir: &Path) -> impl Future<Output = Result<Vec<String>>>;
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> impl Future<Output = Result<()>>;
    /// Returns the free and total space of the file system of `dir`.
    fn space(&self, dir: &Path) -> impl Future<Output = Result<Space>>;

    /// Connects. `TCP_NODELAY` is on.
    fn dial(&self, to: SocketAddr) -> impl Future<Output = Result<Self::Conn>>;
    /// Listens with `SO_REUSEPORT`, so that several cores may share an address. Port 0 picks one.
    fn listen(&self, at: SocketAddr) -> impl Future<Output = Result<Self::Listener>>;
    /// Listens without `SO_REUSEPORT`: fails if the address is in use, and prevents others from
    /// binding it. Backends that serve no real clients may still share the address.
    fn listen_exclusive(&self, at: SocketAddr) -> impl Future<Output = Result<Self::Listener>> {
        self.listen(at)
    }
}

/// A file under O_DIRECT. Positions and lengths are whole blocks ([`BLOCK_BYTES`]).
#[expect(
    clippy::len_without_is_empty,
    reason = "len is an async system call, and no caller needs is_empty"
)]
pub trait File: 'static {
    /// Memory to write from.
    type Buf: IoBuf;
    /// Bytes that were read.
    type Read: Deref<Target = [u8]> + 'static;

    /// The path it was opened by.
    fn path(&self) -> &Path;
    /// Its length in bytes.
    fn len(&self) -> impl Future<Output = Result<u64>>;
    /// An empty buffer for at most `capacity` bytes (rounded up to whole blocks).
    fn buf(&self, capacity: usize) -> Self::Buf;
    /// Up to `len` bytes from `position`; fewer only at the end of the file.
    fn read_at(&self, position: u64, len: usize) -> impl Future<Output = Result<Self::Read>>;
    /// Writes all of `buf`. After an error the range's contents are undefined, and a dropped future
    /// may still write. Large writes may be split so that others can interleave.
    fn write_at(&self, position: u64, buf: Self::Buf) -> impl Future<Output = Result<()>>;
    /// Returns once everything whose `write_at` returned before this call is on stable media
    /// (fdatasync). After an error nothing may be assumed of unsynced writes, and a later success
    /// does not cover them.
    fn sync(&self) -> impl Future<Output = Result<()>>;
    /// Overwrites part of the file with `buf` and returns once that data is durable. Earlier writes
    /// are not synced. After an error the range's contents are undefined. The write is not split,
    /// so other I/O may wait for all of it.
    ///
    /// To extend a file, use [`File::write_at`] and [`File::sync`] instead. ext4 before Linux 6.7
    /// updates the length after reporting the write as synced (fixed by Linux commit 91562895f803),
    /// so a power failure can lose the appended data.
    fn write_synced_at(&self, position: u64, buf: Self::Buf) -> impl Future<Output = Result<()>> {
        async move {
            self.write_at(position, buf).await?;
            self.sync().await
        }
    }
    /// Extends the file to `len` bytes that read as zeros, and reserves their disk space.
    ///
    /// Writes no data if the file system supports `fallocate`. The first write to each block then
    /// has a slower sync, which must record that the block holds data.
    fn allocate(&self, len: u64) -> impl Future<Output = Result<()>> {
        extend_with_zeros(self, len)
    }
    /// Truncates the file or extends it with zeros.
    fn truncate(&self, len: u64) -> impl Future<Output = Result<()>>;
    /// Closes the file and returns any error, which dropping would ignore.
    fn close(self) -> impl Future<Output = Result<()>>;
}

/// Writes zeros from the end of the file up to `len` bytes.
pub(crate) async fn extend_with_zeros<F: File + ?Sized>(file: &F, len: u64) -> Result<()> {
    const PIECE_BYTES: u64 = 256 << 10;
    for at in (file.len().await?..len).step_by(PIECE_BYTES as usize) {
        let piece = PIECE_BYTES.min(len - at) as usize;
        let mut buf = file.buf(piece);
        buf.put_zeros(piece);
        file.write_at(at, buf).await?;
    }
    Ok(())
}

/// An aligned buffer that is filled sequentially, so uninitialised bytes never reach the disk.
pub trait IoBuf: 'static {
    /// Bytes written so far: what `write_at` writes. Must be whole blocks then.
    fn len(&self) -> usize;
    /// Whether nothing has been written.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Total capacity in bytes.
    fn capacity(&self) -> usize;
    /// Appends. Panics past the capacity: the caller sized the buffer.
    fn put(&mut self, bytes: &[u8]);
    /// Appends `n` zeros.
    fn put_zeros(&mut self, n: usize);
    /// Returns the bytes written so far, e.g. to patch a header.
    fn filled(&mut self) -> &mut [u8];
    /// Shortens the buffer to `len` bytes. Panics if it holds fewer.
    fn truncate(&mut self, len: usize);
    /// Appends zeros up to the next whole block.
    fn pad_to_block(&mut self) {
        let padded = self.len().next_multiple_of(BLOCK_BYTES);
        self.put_zeros(padded - self.len());
    }
}

/// An unaligned, growable buffer for data that is not written to disk directly.
impl IoBuf for Vec<u8> {
    fn len(&self) -> usize {
        Self::len(self)
    }

    fn capacity(&self) -> usize {
        Self::capacity(self)
    }

    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_zeros(&mut self, n: usize) {
        self.resize(Self::len(self) + n, 0);
    }

    fn filled(&mut self) -> &mut [u8] {
        self
    }

    fn truncate(&mut self, len: usize) {
        assert!(len <= Self::len(self), "{len} bytes of {}", Self::len(self));
        Self::truncate(self, len);
    }
}

/// A byte stream to a peer.
pub trait Conn: 'static {
    /// The half that receives.
    type Read: ConnRead;
    /// The half that sends.
    type Write: ConnWrite;
    /// The other end.
    fn peer(&self) -> SocketAddr;
    /// This end.
    fn local(&self) -> SocketAddr;
    /// Two halves for two tasks. The socket closes when both are dropped.
    fn split(self) -> (Self::Read, Self::Write);
    /// Performs the TLS handshake of an accepted connection, if any, without a timeout. Outgoing
    /// connections are already open.
    fn open(self) -> impl Future<Output = Result<Self>>
    where
        Self: Sized,
    {
        std::future::ready(Ok(self))
    }
    /// Returns the transport security of an open connection.
    fn transport_security(&self) -> TransportSecurity {
        TransportSecurity::Plain
    }
    /// Returns the distinguished name from the client's certificate, if it presented one.
    fn name(&self) -> Option<Rc<str>> {
        None
    }
}

/// Encryption and peer authentication established by a connection's handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportSecurity {
    /// Plaintext.
    Plain,
    /// Encrypted; the peer is not authenticated as a node.
    Encrypted,
    /// Encrypted; the peer is authenticated as a node of this cluster.
    Node,
}

/// The half of a connection that receives. Dropping a pending `recv` loses nothing.
pub trait ConnRead: 'static {
    /// Appends at most the spare capacity of `into` (which must not be zero); `Ok(0)` is the end of
    /// the stream.
    fn recv(&mut self, into: &mut BytesMut) -> impl Future<Output = Result<usize>>;
}

/// The half of a connection that sends.
pub trait ConnWrite: 'static {
    /// Sends all pieces in order, gathered into as few system calls as the backend can.
    fn send(&mut self, pieces: &[Bytes]) -> impl Future<Output = Result<()>>;
    /// Ends our direction and wakes the reading half of this end too.
    fn shutdown(&mut self);
}

/// A listening socket.
pub trait Listener: 'static {
    /// The type of accepted connections.
    type Conn;
    /// Returns the bound address, including the assigned port.
    fn local(&self) -> SocketAddr;
    /// The next connection.
    fn accept(&self) -> impl Future<Output = Result<Self::Conn>>;
}

/// Checks that a disk access is block-aligned. Used by all backends.
pub fn check_aligned(doing: &'static str, path: &Path, position: u64, len: usize) -> Result<()> {
    if position.is_multiple_of(BLOCK_BYTES as u64) && len.is_multiple_of(BLOCK_BYTES) {
        return Ok(());
    }
    Err(IoError::Unaligned { doing, path: PathBuf::from(path), position, len, block: BLOCK_BYTES })
}

/// Returns the buffer index and the position in that buffer after `sent` more bytes.
pub(crate) fn advance(
    pieces: &[Bytes],
    mut piece: usize,
    mut within: usize,
    mut sent: usize,
) -> (usize, usize) {
    while sent > 0 {
        let left = pieces[piece].len() - within;
        if sent < left {
            return (piece, within + sent);
        }
        sent -= left;
        (piece, within) = (piece + 1, 0);
    }
    (piece, within)
}

/// Returns the time until the next multiple of `every`, or the one after if the next is imminent.
/// This aligns the periodic tasks of all cores, so an idle node wakes up less often.
pub fn to_next<R: Rt>(rt: &R, every: Duration) -> Duration {
    let every = u64::try_from(every.as_nanos()).unwrap_or(u64::MAX).max(1);
    let left = every - rt.mono() % every;
    Duration::from_nanos(if left < every / 16 { left.saturating_add(every) } else { left })
}

/// `future` did not finish in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out after {0:?}")]
pub struct Deadline(pub Duration);

/// Runs `future` for at most `d`; it is dropped when time is up.
pub async fn timeout<R: Rt, T>(
    rt: &R,
    d: Duration,
    future: impl Future<Output = T>,
) -> Result<T, Deadline> {
    futures_lite::future::or(async { Ok(future.await) }, async {
        rt.sleep(d).await;
        Err(Deadline(d))
    })
    .await
}
