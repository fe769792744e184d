//! Positions in a partition, by offset or by time, where reading starts or ends.

use crate::{admin::OffsetSpec, client::Client, error::Result, isolation::Isolation};
use millpond_wire::messages::Gap;

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The log start offset.
    Earliest,
    /// The offset after the last committed record, or the last stable offset with read-committed
    /// isolation.
    Latest,
    /// This offset.
    Offset(u64),
    /// This many offsets before [`Position::Latest`], but not before [`Position::Earliest`].
    Last(u64),
    /// A time in milliseconds since 1970.
    ///
    /// For a [`Consumer`](crate::Consumer) it is the position of the first record with this
    /// timestamp or a later one, or the end if there is none; later records may have earlier
    /// timestamps. A [`Replay`](crate::Replay) selects records by their timestamps.
    Time(i64),
}

impl Position {
    /// Whether this position is after `other` in every partition, so that nothing lies between
    /// them.
    ///
    /// An offset and a time cannot be compared without the log: then it returns false.
    #[must_use]
    pub fn is_after(self, other: Self) -> bool {
        match (self, other) {
            (Self::Offset(this), Self::Offset(other)) => this > other,
            (Self::Time(this), Self::Time(other)) => this > other,
            (Self::Last(this), Self::Last(other)) => this < other,
            (Self::Latest, Self::Earliest | Self::Last(1..)) => true,
            _ => false,
        }
    }
}

impl Client {
    /// Looks up the offsets of positions in partitions of a topic, and returns them in the same
    /// order. Records of open transactions count.
    ///
    /// # Errors
    /// If a partition does not exist, or its leader does not respond in time.
    pub async fn offsets_at(&self, topic: &str, positions: &[(u32, Position)]) -> Result<Vec<u64>> {
        resolve(self, Isolation::ReadUncommitted, topic, positions).await
    }
}

/// The current offsets of positions, in the same order.
pub(crate) async fn resolve(
    client: &Client,
    isolation: Isolation,
    topic: &str,
    positions: &[(u32, Position)],
) -> Result<Vec<u64>> {
    let lookups = |(partition, position): &(u32, Position)| {
        let specs = match position {
            Position::Offset(_) => vec![],
            Position::Earliest => vec![OffsetSpec::Earliest],
            Position::Latest => vec![OffsetSpec::Latest],
            Position::Last(_) => vec![OffsetSpec::Earliest, OffsetSpec::Latest],
            Position::Time(ms) => vec![OffsetSpec::Time(*ms)],
        };
        specs.into_iter().map(|spec| (*partition, spec)).collect::<Vec<_>>()
    };
    let lookups: Vec<(u32, OffsetSpec)> = positions.iter().flat_map(lookups).collect();
    let found = if lookups.is_empty() {
        Vec::new()
    } else {
        client.admin().list_offsets_by(isolation, topic, &lookups).await?
    };
    // Only such offsets can follow a gap.
    let is_large = found.iter().any(|it| it.offset > u32::MAX.into());
    let described = match is_large && positions.iter().any(|it| matches!(it.1, Position::Last(_))) {
        true => client.admin().describe_topic(topic).await?.0.partitions,
        false => Vec::new(),
    };
    // There is one result for each lookup.
    let mut found = found.into_iter().map(|found| found.offset);
    let mut next = || found.next().unwrap_or_default();
    let offset = |(partition, position): &(u32, Position)| match position {
        Position::Offset(offset) => *offset,
        Position::Last(count) => {
            let (earliest, gaps) =
                (next(), described.get(*partition as usize).map(|it| &it.gaps[..]));
            Gap::step_back(gaps.unwrap_or_default(), next(), *count).max(earliest)
        }
        Position::Earliest | Position::Latest | Position::Time(_) => next(),
    };
    Ok(positions.iter().map(offset).collect())
}
