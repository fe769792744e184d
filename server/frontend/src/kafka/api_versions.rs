//! ApiVersions: advertises the served APIs and features.

use super::{Closed, request_kind, row::Row, transactions};
use crate::conn::{Conn, PendingResponse};
use millpond_kafka::{
    Api, Request, ResponseBody as _,
    api_versions::{ApiVersionsRequest, ApiVersionsResponse},
};
use millpond_runtime::Nanos;

/// Queues the response, which for an unsupported version lists the supported ones (KIP-511).
pub(super) fn handle(
    conn: &Conn,
    request: Request,
    rows: &[Row],
    now: Nanos,
) -> Result<(), Closed> {
    let (version, correlation_id) = (request.header.version, request.header.correlation_id);
    let pieces = if request.api.check(version).is_err() {
        ApiVersionsResponse::unsupported(correlation_id)
    } else {
        let req = ApiVersionsRequest::read(request.body, version)?;
        let (software, release) = (&*req.client_software_name, &*req.client_software_version);
        tracing::debug!(
            peer = %conn.peer, client = &*conn.client(), software, version = release,
            "Kafka client connected"
        );
        let mut apis: Vec<Api> = rows.iter().map(|row| row.api).collect();
        apis.sort_by_key(|api| api.key);
        transactions::with_features(ApiVersionsResponse::new(&apis), software, release)
            .frame(version, correlation_id)
    };
    let frame = pieces.concat().into();
    conn.push(PendingResponse::Ready { kind: request_kind(request.api), began: now, frame });
    Ok(())
}
