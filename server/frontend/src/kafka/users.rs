//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).
//!
//! As in Kafka, the changes to one user are atomic and get one result. Clients send only the salted
//! password, and only the keys derived from it are stored.

use super::{
    codes,
    controller::{CHANGE_MAX, change},
    decoded,
    outcome::{Outcome as _, of_controller, refused},
    respond, text,
};
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    alter_user_scram_credentials_request::ScramCredentialUpsertion,
    alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
    describe_user_scram_credentials_response::{
        CredentialInfo, DescribeUserScramCredentialsResult,
    },
};
use millpond_kafka::{Request, StrBytes, WireError};
use millpond_metadata::security::{
    Credential, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, SALT_BYTES_MAX, USER_BYTES_MAX,
    acl::Operation,
};
use millpond_node::meta::Change;
use millpond_wire::messages::{AlterUser, Done, Failure, Kind, UserCredential};
use std::{collections::BTreeMap, rc::Rc};

/// Estimated memory per user in a response, decoded plus encoded, in bytes.
const USER_BYTES: usize = 1024;
/// Longest salted password, in bytes; those of Kafka's tools are as long as a digest.
const SALTED_BYTES_MAX: usize = 128;

/// Estimates the memory of a response, in bytes.
pub(super) fn estimate_memory(frontend: &Frontend) -> usize {
    frontend.core.catalog.borrow().users().count() * USER_BYTES
}

/// Handles DescribeUserScramCredentials: users and their mechanisms.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeUserScramCredentialsRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::Describe) {
        let why = refused(
            codes::CLUSTER_AUTHORIZATION_FAILED,
            "this client is not authorized to describe users",
        );
        return respond(
            request,
            &DescribeUserScramCredentialsResponse::default().with_outcome(Err(why)),
        );
    }
    refresh_catalog(frontend).await;
    let catalog = frontend.core.catalog.borrow();
    let mut times: BTreeMap<StrBytes, usize> = BTreeMap::new();
    for user in req.users.unwrap_or_default() {
        *times.entry(user.name).or_default() += 1;
    }
    let info = |(mechanism, kept): (&Mechanism, &Credential)| {
        CredentialInfo::default()
            .with_mechanism(mechanism.number())
            .with_iterations(kept.iterations as i32)
    };
    let describe_user = |name: &str, kept: &BTreeMap<Mechanism, Credential>| {
        let result =
            DescribeUserScramCredentialsResult::default().with_user(text(name)).succeeded();
        result.with_credential_infos(
            kept.iter().filter(|it| Mechanism::ALL.contains(it.0)).map(info).collect(),
        )
    };
    let results = if times.is_empty() {
        catalog.users().map(|(name, kept)| describe_user(name, kept)).collect()
    } else {
        let one = |(name, times): (StrBytes, usize)| {
            let failed = |code, why| {
                let result = DescribeUserScramCredentialsResult::default().with_user(name.clone());
                result.with_outcome(Err(refused(code, why)))
            };
            match catalog.user(&name) {
                _ if times > 1 => {
                    failed(codes::DUPLICATE_RESOURCE, "the request names this user more than once")
                }
                Some(kept) => describe_user(&name, kept),
                None => failed(codes::RESOURCE_NOT_FOUND, "there is no such user"),
            }
        };
        times.into_iter().map(one).collect()
    };
    respond(
        request,
        &DescribeUserScramCredentialsResponse::default().succeeded().with_results(results),
    )
}

/// The credential changes for one user, or the first error.
type UserChange = Result<AlterUser, (i16, &'static str)>;

/// Handles AlterUserScramCredentials, one user at a time.
pub(super) async fn alter(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: AlterUserScramCredentialsRequest = decoded(request)?;
    let may = frontend.may_cluster(conn, Operation::Alter);
    refresh_catalog(frontend).await;
    let mut users: BTreeMap<StrBytes, UserChange> = BTreeMap::new();
    for deletion in req.deletions {
        let (is_there, mechanism) = {
            let catalog = frontend.core.catalog.borrow();
            let mechanism = Mechanism::of_number(deletion.mechanism);
            (
                mechanism.is_some_and(|mechanism| {
                    catalog.credential(&deletion.name, mechanism).is_some()
                }),
                mechanism,
            )
        };
        add_change(&mut users, &deletion.name, mechanism, |_| {
            if is_there { Ok(None) } else { Err(NOT_THERE) }
        });
    }
    for upsertion in req.upsertions {
        let mechanism = Mechanism::of_number(upsertion.mechanism);
        add_change(&mut users, &upsertion.name, mechanism, |mechanism| {
            derived(mechanism, &upsertion).map(Some)
        });
    }
    let mut results = Vec::with_capacity(users.len());
    for (name, wanted) in users {
        let done = match wanted {
            _ if !may => Err(refused(
                codes::CLUSTER_AUTHORIZATION_FAILED,
                "this client is not authorized to alter users",
            )),
            Ok(wanted) => {
                let alter = (Kind::AlterUser, |again| AlterUser { again, ..wanted.clone() });
                let done: Result<Done, Failure> =
                    change(frontend, alter, (Change::User, |_| Done {}), CHANGE_MAX).await;
                done.map(drop).map_err(|failure| of_controller(&failure))
            }
            Err((code, why)) => Err(refused(code, why)),
        };
        results.push(AlterUserScramCredentialsResult::default().with_user(name).with_outcome(done));
    }
    respond(request, &AlterUserScramCredentialsResponse::default().with_results(results))
}

const NOT_THERE: (i16, &str) = (
    codes::RESOURCE_NOT_FOUND,
    "there is no such user, or the user has no password for this mechanism",
);

/// Adds an upsert or a deletion to a user's changes. The first error for a user is final.
fn add_change(
    users: &mut BTreeMap<StrBytes, UserChange>,
    name: &StrBytes,
    mechanism: Option<Mechanism>,
    what: impl FnOnce(Mechanism) -> Result<Option<UserCredential>, (i16, &'static str)>,
) {
    let empty = || Ok(AlterUser { name: name.to_string(), ..AlterUser::default() });
    let wanted = users.entry(name.clone()).or_insert_with(empty);
    let Ok(user) = wanted else { return };
    let refused = if name.is_empty()
        || name.len() > USER_BYTES_MAX
        || name.chars().any(char::is_control)
    {
        (codes::UNACCEPTABLE_CREDENTIAL, "a name has 1 to 255 bytes, and no control characters")
    } else if let Some(mechanism) = mechanism {
        let number = mechanism.number() as u32;
        if user.forget.contains(&number) || user.keep.iter().any(|kept| kept.mechanism == number) {
            (
                codes::DUPLICATE_RESOURCE,
                "a user's password for one mechanism cannot be changed twice in one request",
            )
        } else {
            match what(mechanism) {
                Ok(Some(kept)) => return user.keep.push(kept),
                Ok(None) => return user.forget.push(number),
                Err(refused) => refused,
            }
        }
    } else {
        (
            codes::UNSUPPORTED_SASL_MECHANISM,
            "the mechanisms are SCRAM-SHA-256 (1) and SCRAM-SHA-512 (2)",
        )
    };
    *wanted = Err(refused);
}

/// Derives the stored credential from a salted password.
fn derived(
    mechanism: Mechanism,
    req: &ScramCredentialUpsertion,
) -> Result<UserCredential, (i16, &'static str)> {
    let refuse = |why| Err((codes::UNACCEPTABLE_CREDENTIAL, why));
    let Some(iterations) = u32::try_from(req.iterations)
        .ok()
        .filter(|n| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(n))
    else {
        return refuse("iterations must be from 4096 to 16384");
    };
    if req.salt.is_empty() || req.salt.len() > SALT_BYTES_MAX {
        return refuse("a salt has 1 to 128 bytes");
    }
    if req.salted_password.is_empty() || req.salted_password.len() > SALTED_BYTES_MAX {
        return refuse("a salted password has 1 to 128 bytes");
    }
    let Credential { salt, iterations, stored_key, server_key } =
        Credential::of_salted(mechanism, &req.salted_password, req.salt.to_vec(), iterations);
    Ok(UserCredential {
        mechanism: mechanism.number() as u32,
        iterations,
        salt,
        stored_key,
        server_key,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upsertion(
        iterations: i32,
        salt: &'static [u8],
        salted: &'static [u8],
    ) -> ScramCredentialUpsertion {
        let req = ScramCredentialUpsertion::default().with_iterations(iterations);
        req.with_salt(Bytes::from_static(salt)).with_salted_password(Bytes::from_static(salted))
    }

    #[test]
    fn keys_are_derived_from_salted_password() {
        let mechanism = Mechanism::ScramSha256;
        let kept =
            derived(mechanism, &upsertion(4_096, b"salt", &[7; 32])).expect("it may be kept");
        let own = Credential::of_salted(mechanism, &[7; 32], b"salt".to_vec(), 4_096);
        assert_eq!(
            (kept.mechanism, kept.stored_key, kept.server_key),
            (1, own.stored_key, own.server_key)
        );
        for wrong in [
            upsertion(4_095, b"salt", &[7; 32]),
            upsertion(16_385, b"salt", &[7; 32]),
            upsertion(-1, b"salt", &[7; 32]),
            upsertion(4_096, b"", &[7; 32]),
            upsertion(4_096, &[0; 129], &[7; 32]),
            upsertion(4_096, b"salt", b""),
            upsertion(4_096, b"salt", &[7; 129]),
        ] {
            assert_eq!(
                derived(mechanism, &wrong).expect_err("refused").0,
                codes::UNACCEPTABLE_CREDENTIAL
            );
        }
    }

    #[test]
    fn one_error_rejects_all_changes_of_a_user() {
        let keep = |mechanism: Mechanism| {
            derived(mechanism, &upsertion(4_096, b"salt", &[7; 32])).map(Some)
        };
        let refused = |users: &BTreeMap<StrBytes, UserChange>| {
            users[&text("u")].as_ref().map_err(|(code, _)| *code).cloned()
        };
        let mut users = BTreeMap::new();
        add_change(&mut users, &text("u"), Some(Mechanism::ScramSha256), keep);
        add_change(&mut users, &text("u"), Some(Mechanism::ScramSha512), |_| Ok(None));
        let wanted = refused(&users).expect("nothing is wrong with it");
        assert_eq!((wanted.keep.len(), wanted.forget), (1, vec![2]));
        add_change(&mut users, &text("v"), Some(Mechanism::ScramSha256), keep);
        add_change(&mut users, &text("u"), Some(Mechanism::ScramSha512), keep);
        assert_eq!(refused(&users), Err(codes::DUPLICATE_RESOURCE));
        add_change(&mut users, &text("u"), Some(Mechanism::ScramSha256), |_| Err(NOT_THERE));
        assert_eq!(refused(&users), Err(codes::DUPLICATE_RESOURCE), "the first error is reported");
        assert!(users[&text("v")].is_ok());
        let mut users = BTreeMap::new();
        add_change(&mut users, &text("u"), None, keep);
        assert_eq!(refused(&users), Err(codes::UNSUPPORTED_SASL_MECHANISM));
        add_change(&mut users, &text(""), Some(Mechanism::ScramSha256), keep);
        assert_eq!(
            users[&text("")].as_ref().expect_err("no name").0,
            codes::UNACCEPTABLE_CREDENTIAL
        );
    }
}
