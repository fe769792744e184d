//! Tests of filters, sorts, projections and updates through the public API.

mod limits;
mod ranges;
mod requests;
mod tables;
mod turns;
