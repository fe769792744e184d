//! The part of a fetch that both protocols share: the size limit and the quota.

use crate::{
    Frontend,
    conn::{Conn, FETCH_BYTES_FIRST},
};
use millpond_metadata::quota::Direction;
use millpond_node::{budget::RequestPermit, read::Fetched};
use millpond_runtime::Rt;
use millpond_wire::messages::Fetch;
use std::rc::Rc;

/// Executes a fetch within the connection's size limit and charges the client's quota.
pub(crate) async fn execute_fetch<R: Rt>(
    frontend: &Rc<Frontend<R>>,
    conn: &Conn<R>,
    request: &Fetch,
    request_permit: &mut RequestPermit,
) -> Fetched {
    let core = &frontend.core;
    let mut fetched = core.fetch(request, fetch_bytes(frontend, conn), request_permit).await;
    let now = core.rt.mono();
    fetched.reply.throttle_ms = frontend.charge(conn, now, Direction::Fetch, fetched.bytes as u64);
    fetched
}

/// Returns the fetch size limit: the connection's adaptive limit, or the minimum under memory
/// pressure.
fn fetch_bytes<R: Rt>(frontend: &Frontend<R>, conn: &Conn<R>) -> usize {
    let core = &frontend.core;
    let wanted = if core.memory.fetch_responses().has_waiters() {
        FETCH_BYTES_FIRST
    } else {
        conn.fetch_bytes()
    };
    wanted.min(core.memory.plan().fetch_bytes_max())
}
