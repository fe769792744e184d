//! The handshake and authentication.

use crate::{
    Request,
    compression::Compressor,
    ensure,
    fields::{Argument, Field, Fields, Flag, Ignored, NotNull, read_fields, refuse},
};
use millpond_bson::{Document, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Result};

/// A handshake or a heartbeat.
#[derive(Debug)]
pub struct Hello<'a> {
    /// Whether the command has its former name, `isMaster`.
    pub is_legacy: bool,
    /// Whether the client wants to know if it may use the name `hello`.
    pub hello_ok: bool,
    /// The `appName` of the connection string.
    pub application: Option<&'a str>,
    /// The compressors that both sides have, in the client's order.
    pub compressors: Vec<Compressor>,
    /// Whether the client requests the SASL mechanisms of a user.
    pub lists_mechanisms: bool,
    /// The first command of the authentication, which saves a round trip.
    pub speculative: Option<Request>,
}

/// Parses `hello`. Unknown fields are accepted, because newer drivers add some.
pub fn hello(request: &Request) -> Result<Hello<'_>> {
    read_fields!(request.arguments().lenient(), {
        "helloOk" => hello_ok: Flag,
        "client" => client: Option<DocumentRef<'_>>,
        "compression" => names: Option<Vec<&str>>,
        "saslSupportedMechs" => user: NotNull<&str>,
        "speculativeAuthenticate" => speculative: Option<Document>,
        "loadBalanced" => load_balanced: Flag,
    });
    refuse(load_balanced.0, "loadBalanced=true")?;
    let is_qualified = user.0.is_none_or(|user| user.contains('.'));
    ensure!(is_qualified, Code::BAD_VALUE, "'saslSupportedMechs' must be DATABASE.USER");
    let known = |name| Compressor::ALL.into_iter().find(|compressor| compressor.name() == name);
    let compressors = names.into_iter().flatten().filter_map(known).take(Compressor::ALL.len());
    Ok(Hello {
        is_legacy: request.name() != "hello",
        hello_ok: hello_ok.0,
        application: application(client.unwrap_or_default())?,
        compressors: compressors.collect(),
        lists_mechanisms: user.0.is_some(),
        speculative: speculative.map(Request::from),
    })
}

fn application(client: DocumentRef<'_>) -> Result<Option<&str>> {
    read_fields!(Fields::new("client", client).lenient(), {
        "application" => application: Option<DocumentRef<'_>>,
    });
    read_fields!(Fields::new("application", application.unwrap_or_default()).lenient(), {
        "name" => name: Option<&str>,
    });
    Ok(name)
}

/// The first message of a SASL exchange.
#[derive(Debug)]
pub struct SaslStart<'a> {
    /// The database of the user, if the command is part of a `hello`.
    pub database: Option<&'a str>,
    /// The name of the mechanism.
    pub mechanism: &'a str,
    /// The message.
    pub payload: &'a [u8],
    /// Whether SCRAM ends with the server's signature instead of a further, empty round.
    pub skips_empty_round: bool,
}

/// Parses `saslStart`.
pub fn sasl_start(request: &Request) -> Result<SaslStart<'_>> {
    read_fields!(request.arguments(), {
        "mechanism" => mechanism: &str,
        "payload" => payload: &[u8],
        "options" => options: Option<SkipsEmptyRound>,
        "autoAuthorize" => _: Ignored<'_>,
        "db" => database: Option<&str>,
    });
    Ok(SaslStart {
        mechanism,
        database,
        payload,
        skips_empty_round: options.is_some_and(|skips| skips.0),
    })
}

struct SkipsEmptyRound(bool);

impl<'a> Argument<'a> for SkipsEmptyRound {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?.lenient(), { "skipEmptyExchange" => skips: Flag });
        Ok(Self(skips.0))
    }
}

/// Parses `saslContinue`, and returns the message.
pub fn sasl_continue(request: &Request) -> Result<&[u8]> {
    read_fields!(request.arguments().lenient(), {
        "conversationId" => _: Number,
        "payload" => payload: &[u8],
    });
    Ok(payload)
}

/// Parses `authenticate`, and returns the user that the client expects its certificate to name.
pub fn authenticate(request: &Request) -> Result<Option<&str>> {
    read_fields!(request.arguments(), {
        "mechanism" => mechanism: &str,
        "user" => user: Option<&str>,
    });
    let is_x509 = mechanism == "MONGODB-X509";
    ensure!(is_x509, Code::MECHANISM_UNAVAILABLE, "'authenticate' supports only MONGODB-X509");
    Ok(user)
}
