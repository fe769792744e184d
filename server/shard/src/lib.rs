//! Change records, commit times and requests of a document shard. No I/O.
