//! What the lists of topics, collections and groups share.

use serde::Deserialize;
use std::time::Duration;

/// Rows of a page.
const ROWS_MAX: usize = 25;
/// How long a list waits for the details of a row, which a partition without a leader lacks.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of a list that a page shows.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    /// A part of the name, in any case.
    filter: String,
    /// The page, from 0.
    page: usize,
}

/// A page of a list.
pub(super) struct Page<T> {
    pub(super) rows: Vec<T>,
    /// The rows of all pages.
    pub(super) total: usize,
}

impl Selection {
    /// Returns the selected page of the items that match, ordered by name.
    pub(super) fn apply<T>(&self, mut items: Vec<T>, name: impl Fn(&T) -> &str) -> Page<T> {
        let filter = self.filter.trim().to_lowercase();
        items.retain(|item| name(item).to_lowercase().contains(&filter));
        items.sort_by(|a, b| name(a).cmp(name(b)));
        let (total, skipped) = (items.len(), self.page.saturating_mul(ROWS_MAX));
        Page { rows: items.into_iter().skip(skipped).take(ROWS_MAX).collect(), total }
    }
}

/// Returns the result of a request for details, unless it fails or takes long.
pub(super) async fn optional<T, E>(request: impl Future<Output = Result<T, E>>) -> Option<T> {
    tokio::time::timeout(DETAILS_TIMEOUT, request).await.ok()?.ok()
}
