//! A command on documents, in the framing of either protocol that carries one.

use bytes::Bytes;
use millpond_bson::Document;
use millpond_mongo::{
    COMMAND_BYTES_MAX, Request, ensure,
    frame::{Frame, FrameError, Message, ReplyTo},
};
use millpond_query::{Code, Result};
use millpond_wire::{
    frame::{Flags, encode},
    messages::{Done, Kind},
};

/// A command that is not decoded yet.
pub(crate) enum Command {
    Mongo(Frame),
    Native { correlation: u64, document: Bytes },
}

impl Command {
    /// Returns the size as it was received.
    pub(crate) fn received_bytes(&self) -> usize {
        match self {
            Self::Mongo(frame) => frame.received_bytes(),
            Self::Native { document, .. } => document.len(),
        }
    }

    /// Returns the number of bytes that [`Command::decode`] processes.
    pub(crate) fn decoded_bytes(&self) -> usize {
        match self {
            Self::Mongo(frame) => frame.decoded_bytes(),
            Self::Native { document, .. } => document.len(),
        }
    }

    pub(crate) fn reply_to(&self) -> ReplyFraming {
        match self {
            Self::Mongo(frame) => ReplyFraming::Mongo(frame.reply_to()),
            Self::Native { correlation, .. } => ReplyFraming::Native { correlation: *correlation },
        }
    }

    /// Validates the documents, in linear time.
    pub(crate) fn decode(self) -> Result<Message, FrameError> {
        match self {
            Self::Mongo(frame) => frame.decode(),
            Self::Native { document, .. } => {
                Ok(Message { request: native_request(document), expects_reply: true })
            }
        }
    }
}

fn native_request(document: Bytes) -> Result<Request> {
    let fits = document.len() <= COMMAND_BYTES_MAX;
    ensure!(fits, Code::BSON_OBJECT_TOO_LARGE, "the command exceeds the limit of 16 MiB");
    let request = Request::from(Document::from_bytes(document)?);
    // Native requests are admitted when they arrive, so the user must not change in the queue.
    let changes_user = matches!(
        request.name(),
        "hello" | "isMaster" | "ismaster" | "saslStart" | "saslContinue" | "logout"
    );
    ensure!(!changes_user, Code::COMMAND_NOT_FOUND, "the native protocol has its own handshake");
    Ok(request)
}

/// The framing of the reply to a [`Command`].
#[derive(Clone, Copy)]
pub(crate) enum ReplyFraming {
    Mongo(ReplyTo),
    Native { correlation: u64 },
}

impl ReplyFraming {
    /// Whether [`ReplyFraming::encode`] compresses long replies.
    pub(crate) fn compresses(self) -> bool {
        matches!(self, Self::Mongo(reply_to) if reply_to.compresses())
    }

    /// Returns the header and the body of a reply.
    pub(crate) fn encode(self, reply: Document) -> [Bytes; 2] {
        match self {
            Self::Mongo(reply_to) => reply_to.encode(reply),
            Self::Native { correlation } => [
                encode(Kind::Command, Flags::REPLY, correlation, &Done {}, reply.byte_len()),
                reply.into_bytes(),
            ],
        }
    }
}
