//! Protects the console against other machines and against other web sites.
//!
//! | attack | defence |
//! |---|---|
//! | eavesdropping | plaintext only on loopback |
//! | DNS rebinding | plaintext only for the host names of loopback |
//! | request forgery | a header that other sites cannot send, because no response allows CORS |
//! | script injection | a content security policy; the pages never parse data as HTML |
//! | clickjacking | no frames |

use crate::failure::{Failure, Result};
use axum::{
    Extension,
    extract::Request,
    http::{HeaderValue, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse, Response},
};
use std::net::IpAddr;

/// The header of all requests that the pages send.
const OWN_HEADER: &str = "x-millpond-console";

const RESPONSE_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// How a request has reached the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Over TLS.
    Tls,
    /// In plaintext, from a loopback address.
    Loopback,
    /// In plaintext, from any other address.
    Plaintext,
}

/// Refuses requests over an unsafe transport, and adds the security headers to the response.
pub(crate) async fn protect(
    Extension(transport): Extension<Transport>,
    request: Request,
    next: Next,
) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let is_local = transport == Transport::Loopback && host.is_some_and(is_loopback);
    let mut response = if is_local || transport == Transport::Tls {
        next.run(request).await
    } else {
        let hint = "open it as http://localhost:PORT, on the server or through `ssh -L`; or start \
                    the server with --tls-cert and an --http address beyond loopback";
        Failure::new(StatusCode::FORBIDDEN, "the console needs TLS beyond loopback", hint)
            .into_response()
    };
    let headers = response.headers_mut();
    for (name, value) in RESPONSE_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost")
            || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

/// Refuses a request that a page of another origin may have caused.
pub(crate) async fn require_own_page(request: Request, next: Next) -> Result<Response> {
    let headers = request.headers();
    let is_same_origin = headers.get("sec-fetch-site").is_none_or(|site| site == "same-origin");
    if !is_same_origin || !headers.contains_key(OWN_HEADER) {
        let message = "only the pages of the console may send this request";
        return Err(Failure::new(StatusCode::FORBIDDEN, message, ""));
    }
    Ok(next.run(request).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_cannot_be_rebound_are_loopback() {
        for host in ["localhost", "localhost:7480", "127.0.0.1:1", "127.3.2.1", "[::1]:7480"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in
            ["", "example.org", "localhost.example.org", "127.0.0.1.example.org", "10.0.0.1"]
        {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
