//! The LSM tree of one log directory.
