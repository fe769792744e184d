//! A minimal client of PostgreSQL's protocol 3.0: prepared statements with text parameters.

use anyhow::{Context, Result, bail, ensure};
use bytes::BufMut;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

const VERSION: u32 = 3 << 16;
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 64 * 1024;

/// A connection. Each statement is a transaction of its own. It is unusable after an error.
pub(in crate::documents) struct Client {
    stream: BufReader<TcpStream>,
    request: Vec<u8>,
    reply: Vec<u8>,
}

impl Client {
    /// Logs in to a local server as `postgres`, with the method `password`.
    pub(super) async fn connect(port: u16, password: &str) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let mut client = Self { stream, request: Vec::new(), reply: Vec::new() };
        client.put(b"", |startup| {
            startup.put_u32(VERSION);
            put_strings(startup, &["user", "postgres", ""]);
        });
        client.put(b"p", |message| put_strings(message, &[password]));
        client.exchange().await?;
        Ok(client)
    }

    /// Runs SQL without parameters.
    pub(super) async fn run(&mut self, sql: &str) -> Result<()> {
        self.put(b"Q", |query| put_strings(query, &[sql]));
        self.exchange().await.map(drop)
    }

    /// Runs a prepared statement in one round trip. Returns the number of rows read or written.
    pub(super) async fn execute(&mut self, statement: &str, parameters: &[&str]) -> Result<usize> {
        self.put(b"B", |bind| {
            put_strings(bind, &["", statement]);
            bind.put_u16(0); // Parameters are text.
            bind.put_u16(parameters.len() as u16);
            for parameter in parameters {
                bind.put_u32(parameter.len() as u32);
                bind.put_slice(parameter.as_bytes());
            }
            bind.put_u16(0); // Results are text.
        });
        self.put(b"E", |execute| execute.put_bytes(0, 5)); // The unnamed portal, all rows.
        self.put(b"S", |_sync| ());
        self.exchange().await?.context("PostgreSQL returned no row count")
    }

    /// Appends a message to the request: its type, its length and its body.
    fn put(&mut self, kind: &[u8], body: impl FnOnce(&mut Vec<u8>)) {
        self.request.put_slice(kind);
        let start = self.request.len();
        self.request.put_u32(0);
        body(&mut self.request);
        let len = (self.request.len() - start) as u32;
        self.request[start..start + 4].copy_from_slice(&len.to_be_bytes());
    }

    /// Sends the request, reads until `ReadyForQuery`, and returns the last row count.
    async fn exchange(&mut self) -> Result<Option<usize>> {
        self.stream.write_all(&self.request).await?;
        self.request.clear();
        let mut rows = None;
        loop {
            let (kind, len) =
                (self.stream.read_u8().await?, self.stream.read_u32().await? as usize);
            ensure!((4..=MESSAGE_BYTES_MAX).contains(&len), "a message of {len} bytes");
            self.reply.resize(len - 4, 0);
            self.stream.read_exact(&mut self.reply).await?;
            let text = || String::from_utf8_lossy(&self.reply).replace('\0', " ");
            match kind {
                b'C' => rows = text().split_whitespace().next_back().and_then(|n| n.parse().ok()),
                b'E' => bail!("PostgreSQL: {}", text()),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }
}

fn put_strings(message: &mut Vec<u8>, strings: &[&str]) {
    for string in strings {
        message.put_slice(string.as_bytes());
        message.put_u8(0);
    }
}
