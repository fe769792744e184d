//! The policy `fields`: concurrent writes of different fields all take effect.
//!
//! There are no tombstones. If only one state has a field, the other state has removed it exactly
//! if its version vector contains the field's stamp. The same holds for the elements of a set and
//! the shares of a counter.

mod layout;
mod merge;
mod write;

pub(super) use self::{
    layout::{Kind, Layout},
    merge::merge,
    write::written,
};
