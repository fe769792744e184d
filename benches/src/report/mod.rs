//! Human-readable results: [`table`] for the console, [`html`] for a self-contained page and
//! [`svg`] for its plots.

pub mod html;
pub mod svg;
pub mod table;
#[cfg(test)]
mod tests;
