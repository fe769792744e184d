//! The storage under a repository.

use crate::error::{Error, Result};
use bytes::Bytes;
use std::{cell::RefCell, collections::BTreeMap, future::ready, ops::Range, pin::Pin};

/// The outcome of a request. The request may go on if this is dropped.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + 'a>>;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    /// Its whole name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

/// A set of immutable objects, such as a directory or a bucket. Each request ends in bounded time.
pub trait Objects {
    /// Stores an object whole and durably. Fails with [`Error::Exists`] if the name is taken.
    fn create(&self, name: &str, contents: Bytes) -> Reply<'_, ()>;

    /// Returns an object, or the part of a range that it has. Fails with [`Error::Missing`].
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Reply<'_, Bytes>;

    /// Returns the objects whose names begin with `folder` and a slash, in any order.
    fn list(&self, folder: &str) -> Reply<'_, Vec<Listed>>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Reply<'_, ()>;
}

/// Objects in memory, for tests and the simulator.
#[derive(Debug, Default)]
pub struct MemoryObjects(pub RefCell<BTreeMap<String, Bytes>>);

impl Objects for MemoryObjects {
    fn create(&self, name: &str, contents: Bytes) -> Reply<'_, ()> {
        let mut all = self.0.borrow_mut();
        if all.contains_key(name) {
            return Box::pin(ready(Err(Error::Exists(name.into()))));
        }
        all.insert(name.into(), contents);
        Box::pin(ready(Ok(())))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Reply<'_, Bytes> {
        let part = |whole: &Bytes| {
            let Range { start, end } = range.unwrap_or(0..u64::MAX);
            let [start, end] = [start, end].map(|at| at.min(whole.len() as u64) as usize);
            whole.slice(start..end)
        };
        let found = self.0.borrow().get(name).map(part);
        Box::pin(ready(found.ok_or_else(|| Error::Missing(name.into()))))
    }

    fn list(&self, folder: &str) -> Reply<'_, Vec<Listed>> {
        let (all, prefix) = (self.0.borrow(), format!("{folder}/"));
        let within = all.iter().filter(|(name, _)| name.starts_with(&prefix));
        let listed = within.map(|(name, it)| Listed { name: name.clone(), bytes: it.len() as u64 });
        Box::pin(ready(Ok(listed.collect())))
    }

    fn delete(&self, name: &str) -> Reply<'_, ()> {
        self.0.borrow_mut().remove(name);
        Box::pin(ready(Ok(())))
    }
}
