//! Reads a file or standard input on a dedicated thread, decompressing it if needed.

use crate::topic_file;
use flate2::bufread::MultiGzDecoder;
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};
use tokio::sync::mpsc;

/// Longest line, in bytes: the largest batch that any topic accepts.
pub(crate) const LINE_BYTES_MAX: usize = millpond_runtime::limits::BATCH_BYTES_LIMIT;
/// Longest line of a backup, in bytes. JSON takes up to six bytes for one of a record.
const BACKUP_LINE_BYTES_MAX: usize = 8 * LINE_BYTES_MAX;
/// Maximum number of chunks read ahead, each of about [`CHUNK_BYTES`].
const READAHEAD_CHUNKS: usize = 8;
/// Target size of a chunk of lines, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// A chunk of concatenated lines without line terminators.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Chunk {
    pub(crate) fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[start..*end])
    }
}

/// The bytes of an input.
pub(crate) type Reader = BufReader<Box<dyn Read>>;

/// A source of chunks, by default of lines.
pub(crate) struct Input<T = Chunk> {
    /// The name for messages: a path, or `standard input`.
    pub(crate) name: String,
    /// The file's size on disk, if known.
    pub(crate) bytes_total: Option<u64>,
    bytes_read: Arc<AtomicU64>,
    chunks: mpsc::Receiver<io::Result<T>>,
    /// The next chunk, if it has been received already.
    peeked: Option<T>,
}

impl Input {
    /// Opens `path`, or standard input for `-` and none, as lines that may be compressed.
    pub(crate) fn open(path: Option<&Path>) -> io::Result<Self> {
        Self::spawn(path, |source, send| read_lines(decompress(source)?, send))
    }

    /// Returns the next line without consuming it; `None` at the end.
    pub(crate) async fn peek(&mut self) -> io::Result<Option<&[u8]>> {
        self.peeked = self.next().await?;
        Ok(self.peeked.as_ref().and_then(|chunk| chunk.lines().next()))
    }
}

impl<T: Send + 'static> Input<T> {
    /// Opens `path`, or standard input for `-` and none, and splits it into chunks with `read`.
    pub(crate) fn spawn(
        path: Option<&Path>,
        read: impl FnOnce(Reader, &mpsc::Sender<io::Result<T>>) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let path: Option<PathBuf> = path.filter(|p| *p != Path::new("-")).map(Path::to_owned);
        let (source, bytes_total): (Box<dyn Read + Send>, _) = match &path {
            Some(path) => {
                let file = File::open(path)?;
                let len = file.metadata()?.is_file().then_some(file.metadata()?.len());
                (Box::new(file), len)
            }
            None => (Box::new(io::stdin()), None),
        };
        let name = name_of(path.as_deref());
        let bytes_read = Arc::new(AtomicU64::new(0));
        let counted = Counted { source, count: Arc::clone(&bytes_read) };
        let (send, chunks) = mpsc::channel(READAHEAD_CHUNKS);
        thread::Builder::new().name("input".into()).spawn(move || {
            if let Err(e) = read(buffered(counted), &send) {
                // Sending fails only if the receiver is gone.
                let _ = send.blocking_send(Err(e));
            }
        })?;
        Ok(Self { name, bytes_total, bytes_read, chunks, peeked: None })
    }

    /// The next chunk; `None` at the end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<T>> {
        match self.peeked.take() {
            None => self.chunks.recv().await.transpose(),
            peeked => Ok(peeked),
        }
    }

    /// Number of bytes read so far, before decompression.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }
}

struct Counted {
    source: Box<dyn Read + Send>,
    count: Arc<AtomicU64>,
}

impl Read for Counted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let n = self.source.read(into)?;
        self.count.fetch_add(n as u64, Ordering::Relaxed);
        Ok(n)
    }
}

/// Returns the name of an input for messages.
pub(crate) fn name_of(path: Option<&Path>) -> String {
    path.map_or_else(|| "standard input".into(), |p| p.display().to_string())
}

fn buffered(source: impl Read + 'static) -> Reader {
    BufReader::with_capacity(1 << 20, Box::new(source))
}

/// Decompresses data that starts with the magic bytes of zstd or gzip.
pub(crate) fn decompress(mut source: Reader) -> io::Result<Reader> {
    const ZSTD: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();
    const GZIP: [u8; 3] = [0x1f, 0x8b, 8];
    let start = source.fill_buf()?;
    if start.starts_with(&ZSTD) {
        return Ok(buffered(zstd::Decoder::with_buffer(source)?));
    }
    if start.starts_with(&GZIP) {
        return Ok(buffered(MultiGzDecoder::new(source)));
    }
    Ok(source)
}

fn read_lines(mut source: Reader, send: &mpsc::Sender<io::Result<Chunk>>) -> io::Result<()> {
    let (mut number, mut bytes_max) = (0u64, LINE_BYTES_MAX);
    loop {
        let mut chunk = Chunk { bytes: Vec::with_capacity(CHUNK_BYTES + 4096), ends: Vec::new() };
        let mut ended = false;
        while chunk.bytes.len() < CHUNK_BYTES {
            let start = chunk.bytes.len();
            let n = (&mut source).take(bytes_max as u64 + 1).read_until(b'\n', &mut chunk.bytes)?;
            number += 1;
            if n == 0 {
                ended = true;
                break;
            }
            if number == 1 && chunk.bytes.starts_with(topic_file::MAGIC) {
                bytes_max = BACKUP_LINE_BYTES_MAX;
            }
            if n > bytes_max {
                let why = format!("line {number} is longer than {bytes_max} bytes");
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            if chunk.bytes.ends_with(b"\n") {
                chunk.bytes.pop();
                if chunk.bytes.len() > start && chunk.bytes.ends_with(b"\r") {
                    chunk.bytes.pop();
                }
            }
            chunk.ends.push(chunk.bytes.len());
            if source.buffer().is_empty() {
                // The next read may block on interactive input, so send the lines read so far.
                break;
            }
        }
        if !chunk.ends.is_empty() && send.blocking_send(Ok(chunk)).is_err() {
            return Ok(());
        }
        if ended {
            return Ok(());
        }
    }
}
