//! Human-readable results: [`table`] for the console, [`html`] for a self-contained page,
//! `summary` for its headline and bar charts, and [`svg`] for its plots.

pub mod html;
mod summary;
pub mod svg;
pub mod table;
#[cfg(test)]
mod tests;
