//! Chooses the key at which a shard is split.

use crate::copy::{Shards, refuse, scan_of};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::{BORDER_BYTES_MAX, NewShard};
use millpond_query::KeyRange;
use millpond_router::Result;
use millpond_shard::{
    PlanRequest,
    key::{ShardKey, placement_key},
};

/// The documents whose median is taken, at least. Each half then has 40 to 60 % in 19 of 20 cases.
const SAMPLE: usize = 100;

/// Returns a shard that begins at the key of a document.
pub(crate) fn beginning_at(shard_key: Option<&ShardKey>, document: &Document) -> Result<NewShard> {
    let min = document.get("_id").filter(|_| shard_key.is_none()).map(|id| doc! {"_id": id});
    let (start, min) = (placement_key(shard_key, document)?, min.map(Document::into_bytes));
    Ok(NewShard { start: start.into(), min: min.unwrap_or_default(), ..NewShard::default() })
}

/// Returns a shard that would get about the upper half of a shard's documents.
pub(crate) async fn median(
    shards: Shards<'_>,
    number: u32,
    shard_key: Option<&ShardKey>,
) -> Result<NewShard> {
    let request = PlanRequest { sample: Some(SAMPLE as u64), ..PlanRequest::default() };
    let access = shards.call(number, &request).await?.access;
    let mut scan = scan_of(access.id_ranges().map_or_else(|| vec![KeyRange::all()], <[_]>::to_vec));
    // If the shard cannot draw a sample, evenly spaced documents are kept of all.
    let (mut kept, mut seen, mut stride) = (Vec::new(), 0, 1);
    loop {
        let page = shards.call(number, &scan).await?;
        for document in &page.documents {
            if seen % stride == 0 {
                kept.push(beginning_at(shard_key, document)?);
            }
            seen += 1;
            if kept.len() == 4 * SAMPLE {
                (kept, stride) = (kept.into_iter().step_by(2).collect(), 2 * stride);
            }
        }
        scan.resume_after = page.resume_after;
        if scan.resume_after.is_none() {
            break;
        }
    }
    kept.sort_by(|a, b| a.start.cmp(&b.start));
    let (lowest, middle) = (kept.first().map(|it| it.start.clone()), kept.len() / 2);
    let fits = |it: &NewShard| {
        Some(&it.start) != lowest.as_ref()
            && it.start.len().max(it.min.len() / 2) <= BORDER_BYTES_MAX
    };
    let found = kept.into_iter().skip(middle).find(fits);
    found.ok_or_else(|| {
        refuse("the shard has too few different keys of up to 256 bytes to be split")
    })
}
