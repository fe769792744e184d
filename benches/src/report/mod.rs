//! Human-readable results: [`table`] for the console, [`html`] for a self-contained page,
//! `summary` for its headline and bar charts, and [`svg`] for its plots.

pub(crate) mod html;
mod summary;
pub(crate) mod svg;
pub(crate) mod table;
#[cfg(test)]
mod tests;
