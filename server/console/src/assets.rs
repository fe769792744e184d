//! The files of the pages. They are compiled into the program as they are, without a build step.

use axum::{
    extract::Path,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use std::hash::{DefaultHasher, Hash, Hasher};

macro_rules! assets {
    ($($path:literal)+) => { &[$(($path, include_str!(concat!("../assets/", $path)))),+] };
}

/// The path and the text of each file.
const ASSETS: &[(&str, &str)] = assets! {
    "index.html" "style.css" "icon.svg" "vendor/preact.js" "app.js"
    "lib/api.js" "lib/chart.js" "lib/extjson.js" "lib/format.js" "lib/html.js"
    "lib/route.js" "lib/ui.js"
    "pages/backups.js" "pages/balancer.js" "pages/cluster.js" "pages/collections.js"
    "pages/documents.js" "pages/explain.js" "pages/migrations.js" "pages/shards.js"
    "pages/capacity.js" "pages/conflicts.js" "pages/regions.js"
    "pages/groups.js" "pages/indexes.js" "pages/overview.js" "pages/projections.js"
    "pages/records.js" "pages/slow.js" "pages/topics.js" "pages/transactions.js" "pages/users.js"
};

pub(crate) async fn page(headers: HeaderMap) -> Response {
    file(Path("index.html".into()), headers).await
}

pub(crate) async fn file(Path(path): Path<String>, headers: HeaderMap) -> Response {
    let Some((_, text)) = ASSETS.iter().find(|(known, _)| *known == path) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let tag = format!("\"{:x}\"", hasher.finish());
    let caching = [(header::ETAG, tag.as_str()), (header::CACHE_CONTROL, "no-cache")];
    if headers.get(header::IF_NONE_MATCH).is_some_and(|cached| *cached == tag) {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    let kind = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    (caching, [(header::CONTENT_TYPE, kind)], *text).into_response()
}
