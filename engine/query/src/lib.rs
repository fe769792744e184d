//! Filters, updates, expressions and aggregation stages. No I/O.
