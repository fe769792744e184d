//! GetTelemetrySubscriptions (KIP-714): assigns the client instance id (`clientInstanceId()`) and
//! subscribes to no metrics, so clients never push any.

use super::{decoded, respond};
use crate::Frontend;
use bytes::Bytes;
use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use millpond_kafka::{Request, WireError};
use millpond_runtime::{Rt, Runtime};
use uuid::{Builder, Uuid};

/// Interval at which clients refresh their subscription, in ms; Kafka's default.
const PUSH_INTERVAL_MS: i32 = 5 * 60 * 1000;
/// Maximum size of a metrics push, in bytes. Clients require it even without a subscription.
const BYTES_MAX: i32 = 1024 * 1024;

/// Handles GetTelemetrySubscriptions with an empty subscription.
pub(super) fn subscriptions(
    frontend: &Frontend,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: GetTelemetrySubscriptionsRequest = decoded(request)?;
    // A nil id requests a new one.
    let id = if req.client_instance_id == Uuid::nil() {
        new_id(&frontend.core.rt)
    } else {
        req.client_instance_id
    };
    let response = GetTelemetrySubscriptionsResponse::default()
        .with_client_instance_id(id)
        .with_push_interval_ms(PUSH_INTERVAL_MS);
    respond(request, &response.with_telemetry_max_bytes(BYTES_MAX).with_delta_temporality(true))
}

fn new_id(rt: &Runtime) -> Uuid {
    let random = (u128::from(rt.rand()) << 64) | u128::from(rt.rand());
    Builder::from_random_bytes(random.to_be_bytes()).into_uuid()
}
