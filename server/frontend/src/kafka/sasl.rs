//! SaslHandshake and SaslAuthenticate (KIP-43, KIP-152): the Kafka interface to [`login`].

use super::{codes, decoded, outcome::Outcome as _, respond};
use crate::{
    Frontend,
    conn::Conn,
    login::{self, LoginError},
    sasl::SaslMechanism,
};
use bytes::Bytes;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use millpond_kafka::{Request, StrBytes, WireError};
use std::rc::Rc;

/// Handles SaslHandshake, which selects the mechanism.
pub(super) fn handshake(conn: &Conn, request: &Request) -> Result<Vec<Bytes>, WireError> {
    let req: SaslHandshakeRequest = decoded(request)?;
    let error_code = if login::choose(conn, &req.mechanism) {
        codes::NONE
    } else {
        codes::UNSUPPORTED_SASL_MECHANISM
    };
    let names = SaslMechanism::all(conn.transport_security.get())
        .map(|way| StrBytes::from_static_str(way.name()))
        .collect();
    respond(
        request,
        &SaslHandshakeResponse::default().with_error_code(error_code).with_mechanisms(names),
    )
}

/// Handles SaslAuthenticate, one step of the exchange.
pub(super) async fn authenticate(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: SaslAuthenticateRequest = decoded(request)?;
    let response = SaslAuthenticateResponse::default();
    let response = match login::advance(frontend, conn, None, &req.auth_bytes).await {
        Ok(auth_bytes) => response.succeeded().with_auth_bytes(auth_bytes.into()),
        Err(LoginError::IllegalState) => {
            let why = StrBytes::from_static_str("SaslAuthenticate comes after SaslHandshake, once");
            response.with_error_code(codes::ILLEGAL_SASL_STATE).with_error_message(Some(why))
        }
        Err(LoginError::Refused(refused)) => {
            let why = StrBytes::from_string(format!("authentication failed: {refused}"));
            response
                .with_error_code(codes::SASL_AUTHENTICATION_FAILED)
                .with_error_message(Some(why))
        }
    };
    respond(request, &response)
}
