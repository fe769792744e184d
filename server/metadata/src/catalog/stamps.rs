//! The times at which users and ACLs were last changed, in any region.
//!
//! A *subject* is a user with its passwords and roles, `user/<name>`, or the key of an ACL's
//! record. The subjects are divided into 256 buckets. Regions compare a digest of each, and
//! exchange only the buckets that differ.

use super::regions::RegionId;
use crate::security::fingerprint;
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, collections::BTreeMap};

/// The last change of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    /// In milliseconds since 1970; 0 if that was before its cluster became a region.
    pub(super) time_ms: i64,
    pub(super) region: RegionId,
    /// A hash of the subject's records; `None` if it was deleted.
    pub(super) hash: Option<u64>,
}

impl Stamp {
    /// The later change wins, and otherwise the region that was added first.
    pub(super) fn rank(self) -> impl Ord {
        (self.time_ms, Reverse(self.region), self.hash)
    }

    /// What it adds to the digest of its bucket. A deletion adds nothing, so it can be forgotten.
    fn digest(self) -> u64 {
        self.hash.map_or(0, |_| u64::from_le_bytes(fingerprint(&format!("{self:?}"))))
    }
}

/// The stamps of all subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamps {
    all: BTreeMap<(u8, String), Stamp>,
    /// The digests of the buckets, except those that are 0.
    digests: BTreeMap<u8, u64>,
}

fn key_of(subject: &str) -> (u8, String) {
    (fingerprint(subject)[0], subject.to_owned())
}

impl Stamps {
    pub(super) fn get(&self, subject: &str) -> Option<Stamp> {
        self.all.get(&key_of(subject)).copied()
    }

    pub(super) fn put(&mut self, subject: &str, stamp: Option<Stamp>) {
        let key = key_of(subject);
        let (bucket, old) = (key.0, self.all.remove(&key));
        self.all.extend(stamp.map(|stamp| (key, stamp)));
        let digest = self.digests.remove(&bucket).unwrap_or(0);
        let digest = [old, stamp].into_iter().flatten().fold(digest, |all, it| all ^ it.digest());
        self.digests.extend((digest != 0).then_some((bucket, digest)));
    }

    pub(super) fn digest(&self, bucket: u8) -> u64 {
        self.digests.get(&bucket).copied().unwrap_or(0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, Stamp)> {
        self.all.iter().map(|((_, subject), stamp)| (subject.as_str(), *stamp))
    }

    pub(super) fn in_bucket(&self, bucket: u8) -> impl Iterator<Item = (&str, Stamp)> {
        let rest = self.all.range((bucket, String::new())..);
        rest.map_while(move |((of, subject), stamp)| {
            (*of == bucket).then_some((&**subject, *stamp))
        })
    }
}
