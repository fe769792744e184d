//! BSON values: raw view, writer, order, keys, Extended JSON. No I/O.
