//! Refreshes the local catalog for requests that must see recent changes.

use crate::Frontend;
use millpond_runtime::rt::timeout;
use std::{rc::Rc, time::Duration};

/// Maximum wait for a metadata catch-up when a topic is unknown locally.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Tries to catch up on metadata. On failure or timeout the caller uses the local catalog.
pub(crate) async fn refresh_catalog(frontend: &Rc<Frontend>) {
    if frontend.core.is_member() {
        let _ = timeout(&frontend.core.rt, CATCH_UP_TIMEOUT, frontend.core.catch_up()).await;
    }
}
