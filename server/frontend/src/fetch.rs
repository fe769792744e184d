//! The part of a fetch that both protocols share: the size limit, the quota and the metrics.

use crate::{
    Frontend,
    conn::{Conn, FETCH_BYTES_FIRST},
};
use millpond_metadata::quota::Direction;
use millpond_node::read::{Fetched, ReadRequest};
use millpond_partition::failure::code_of;
use millpond_resources::RequestPermit;
use millpond_runtime::Rt;
use std::rc::Rc;

/// Executes a fetch within the connection's size limit and charges the client's quota. Also
/// returns the throttle time, in milliseconds.
pub(crate) async fn execute_fetch(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &ReadRequest,
    request_permit: &mut RequestPermit,
) -> (Fetched, u32) {
    let core = &frontend.core;
    let fetched = core.fetch(request, fetch_bytes(frontend, conn), request_permit).await;
    let now = core.rt.mono();
    let throttle_ms = frontend.charge(conn, now, Direction::Fetch, fetched.bytes as u64);
    let mut counters = core.counters.borrow_mut();
    for error in fetched.partitions.iter().filter_map(|read| read.error.as_ref()) {
        counters.count_error(code_of(error));
    }
    counters.records_out += fetched.records;
    (fetched, throttle_ms)
}

/// Returns the fetch size limit: the connection's adaptive limit, or the minimum under memory
/// pressure.
fn fetch_bytes(frontend: &Frontend, conn: &Conn) -> usize {
    let core = &frontend.core;
    let wanted = if core.memory.fetch_responses().has_waiters() {
        FETCH_BYTES_FIRST
    } else {
        conn.fetch_bytes()
    };
    wanted.min(core.memory.plan().fetch_bytes_max())
}
