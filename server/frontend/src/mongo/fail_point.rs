//! `configureFailPoint`, which exists only with `--enable-test-commands`.

use super::call::{Call, Reply, Result};
use millpond_mongo::{ensure, fail_point::FailPoint, reply::Envelope};
use millpond_query::{Code, Error};
use millpond_runtime::rt::timeout;
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Locks the fail point of the process. It counts the commands of all cores.
fn fail_point() -> MutexGuard<'static, Option<FailPoint>> {
    static FAIL_POINT: Mutex<Option<FailPoint>> = Mutex::new(None);
    FAIL_POINT.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn configure(call: &Call<'_>) -> Result {
    ensure!(
        call.frontend.core.config.mongo.test_commands,
        Code::COMMAND_NOT_FOUND,
        "configureFailPoint requires --enable-test-commands"
    );
    *fail_point() = Some(FailPoint::parse(call.request)?);
    Ok(Reply::default())
}

/// Applies the fail point to a command that has these names. Fails if it must not execute.
pub(super) async fn inject(call: &Call<'_>, names: &[&str], envelope: &mut Envelope) -> Result<()> {
    let fault = fail_point().as_mut().and_then(|point| point.trigger(names, &call.conn.client()));
    let Some(fault) = fault else { return Ok(()) };
    if let Some(delay) = fault.delay_ms.map(Duration::from_millis) {
        // Timing out is the usual outcome.
        let _ = timeout(call.rt(), delay, call.conn.killed.wait()).await;
    }
    if fault.closes_connection || call.conn.dead.get() {
        call.conn.kill();
        return Err(Error::new(Code::INTERRUPTED, "the connection is closed").into());
    }
    envelope.labels = fault.labels;
    envelope.write_concern_error = fault.write_concern_error;
    fault.error.map_or(Ok(()), |error| Err(error.into()))
}
