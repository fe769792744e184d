//! MongoDB's wire protocol: messages, commands and replies. No I/O.
