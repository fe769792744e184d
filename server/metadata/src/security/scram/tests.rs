use super::*;
use crate::security::{ITERATIONS_DEFAULT, check_password, nonce};
use proptest::prelude::*;
use std::num::NonZeroU32;

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("not zero");

fn fakes() -> FakeCredentials {
    FakeCredentials::new(&[7; 32])
}

/// Computes the client-final message and the expected server-final message, exactly as in RFC 5802.
fn prove(
    mechanism: Mechanism,
    first_bare: &str,
    server_first: &str,
    password: &[u8],
    header: &str,
) -> (String, String) {
    prove_again(mechanism, first_bare, server_first, password, header, "")
}

/// Like `prove`, with `again` prepended to the nonce.
fn prove_again(
    mechanism: Mechanism,
    first_bare: &str,
    server_first: &str,
    password: &[u8],
    header: &str,
    again: &str,
) -> (String, String) {
    let part = |name: &str| {
        server_first
            .split(',')
            .find_map(|part| part.strip_prefix(name))
            .expect("attribute is present")
    };
    let (nonce, salt, iterations) = (
        part("r="),
        base64::decode(part("s=")).expect("base64"),
        part("i=").parse().expect("a number"),
    );
    let mut salted = vec![0; mechanism.key_bytes()];
    let algorithm = match mechanism {
        Mechanism::ScramSha1 => ring::pbkdf2::PBKDF2_HMAC_SHA1,
        Mechanism::ScramSha256 => ring::pbkdf2::PBKDF2_HMAC_SHA256,
        Mechanism::ScramSha512 => ring::pbkdf2::PBKDF2_HMAC_SHA512,
    };
    ring::pbkdf2::derive(
        algorithm,
        NonZeroU32::new(iterations).expect("some"),
        &salt,
        password,
        &mut salted,
    );
    let client_key = mechanism.hmac(&salted, b"Client Key");
    let stored_key = ring::digest::digest(mechanism.digest(), client_key.as_ref());
    let without_proof = format!("c={},r={again}{nonce}", base64::encode(header.as_bytes()));
    let signed = format!("{first_bare},{server_first},{without_proof}");
    let signature = mechanism.hmac(stored_key.as_ref(), signed.as_bytes());
    let proof: Vec<u8> =
        client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
    let server_key = mechanism.hmac(&salted, b"Server Key");
    let shown = mechanism.hmac(server_key.as_ref(), signed.as_bytes());
    (
        format!("{without_proof},p={}", base64::encode(&proof)),
        format!("v={}", base64::encode(shown.as_ref())),
    )
}

fn exchange(
    mechanism: Mechanism,
    header: &str,
    name: &str,
    known: Option<&Credential>,
    password: &[u8],
) -> Result<String, ScramError> {
    let bare = format!("n={name},r=theirs");
    let (scram, response) =
        Scram::begin(mechanism, format!("{header}{bare}").as_bytes(), &nonce(), &fakes(), |_| {
            known.cloned()
        })?;
    let response = String::from_utf8(response).expect("text");
    let (proof, expected) = prove(mechanism, &bare, &response, password, header);
    let (user, shown) = scram.finish(proof.as_bytes())?;
    assert_eq!(String::from_utf8(shown).expect("text"), expected, "the server signature is valid");
    Ok(user)
}

/// librdkafka before 2.6.1 repeats its nonce before the combined nonce (its pull request 4895). No
/// other prefix is accepted.
#[test]
fn repeated_client_nonce_is_accepted() {
    let credential = Credential::of_password(Mechanism::ScramSha256, b"secret", ITERATIONS);
    for (again, is_accepted) in
        [("", true), ("theirs", true), ("theirstheirs", false), ("others", false)]
    {
        let begun =
            Scram::begin(Mechanism::ScramSha256, b"n,,n=user,r=theirs", &nonce(), &fakes(), |_| {
                Some(credential.clone())
            });
        let (scram, response) = begun.expect("valid client-first message");
        let response = String::from_utf8(response).expect("text");
        let (proof, _) = prove_again(
            Mechanism::ScramSha256,
            "n=user,r=theirs",
            &response,
            b"secret",
            "n,,",
            again,
        );
        assert_eq!(scram.finish(proof.as_bytes()).is_ok(), is_accepted, "{again}");
    }
}

#[test]
fn rfc_7677_test_vector() {
    let salt = base64::decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
    let mut salted = [0; 32];
    ring::pbkdf2::derive(
        ring::pbkdf2::PBKDF2_HMAC_SHA256,
        ITERATIONS,
        &salt,
        b"pencil",
        &mut salted,
    );
    let credential = Credential::of_salted(Mechanism::ScramSha256, &salted, salt, ITERATIONS.get());
    let find = |user: &str| (user == "user").then(|| credential.clone());
    let (first, ours) = (b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO", "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
    let (scram, response) = Scram::begin(Mechanism::ScramSha256, first, ours, &fakes(), find)
        .expect("valid client-first message");
    assert_eq!(
        String::from_utf8(response).expect("text"),
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    );
    let last = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                 p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    let (user, shown) = scram.finish(last).expect("the password is right");
    assert_eq!((&*user, &*shown), ("user", &b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="[..]));
    assert!(check_password(&credential, Mechanism::ScramSha256, b"pencil"));
    assert!(!check_password(&credential, Mechanism::ScramSha256, b"Pencil"));
}

#[test]
fn both_mechanisms_accept_only_the_correct_password() {
    for mechanism in Mechanism::ALL {
        let credential = Credential::of_password(mechanism, b"secret", ITERATIONS);
        assert_eq!(credential.validation_error(mechanism), None);
        let with = |header: &str, name: &str, password: &[u8]| {
            exchange(mechanism, header, name, Some(&credential), password)
        };
        assert_eq!(with("n,,", "ann", b"secret").as_deref(), Ok("ann"));
        assert_eq!(with("y,,", "ann", b"secret").as_deref(), Ok("ann"));
        assert_eq!(
            with("n,a=ann,", "ann", b"secret").as_deref(),
            Ok("ann"),
            "the authorization id may equal the user name"
        );
        assert_eq!(with("n,,", "a=2Cb=3Dc", b"secret").as_deref(), Ok("a,b=c"));
        assert_eq!(with("n,,", "ann", b"secre"), Err(ScramError::InvalidCredentials));
        assert_eq!(with("n,a=bob,", "ann", b"secret"), Err(ScramError::OtherUser));
        assert_eq!(
            with("p=tls-unique,,", "ann", b"secret"),
            Err(ScramError::Unsupported("channel binding"))
        );
        assert!(
            check_password(&credential, mechanism, b"secret")
                && !check_password(&credential, mechanism, b"")
        );
        assert_eq!(
            exchange(mechanism, "n,,", "eve", None, b"secret"),
            Err(ScramError::InvalidCredentials),
            "as a wrong password"
        );
    }
}

#[test]
fn unknown_user_is_not_revealed() {
    let send_first = |name: &str| {
        let first = format!("n,,n={name},r=theirs");
        let (_, response) =
            Scram::begin(Mechanism::ScramSha512, first.as_bytes(), "ours", &fakes(), |_| None)
                .expect("valid client-first message");
        String::from_utf8(response).expect("text")
    };
    let response = send_first("unknown");
    assert_eq!(response, send_first("unknown"), "the same salt each time");
    assert_ne!(response, send_first("unknown2"));
    assert!(
        response.starts_with("r=theirsours,s=")
            && response.ends_with(&format!(",i={ITERATIONS_DEFAULT}")),
        "{response}"
    );
    let real = Credential::of_password(Mechanism::ScramSha512, b"x", ITERATIONS);
    let among: Vec<u32> = ["a", "b", "c", "d", "e", "f"]
        .map(|name| {
            fakes()
                .resembling(&[real.clone(), Credential { iterations: 8_192, ..real.clone() }])
                .credential(Mechanism::ScramSha512, name)
                .iterations
        })
        .into();
    assert!(
        among.contains(&4_096) && among.contains(&8_192),
        "iteration counts follow those of real users: {among:?}"
    );
    let made_up = fakes().credential(Mechanism::ScramSha512, "unknown");
    assert_eq!(
        (real.salt.len(), real.stored_key.len()),
        (made_up.salt.len(), made_up.stored_key.len())
    );
    assert_eq!(made_up.validation_error(Mechanism::ScramSha512), None);
}

#[test]
fn invalid_client_first_messages_are_rejected() {
    let send_first = |first: &str| {
        Scram::begin(Mechanism::ScramSha256, first.as_bytes(), "ours", &fakes(), |_| None).map(drop)
    };
    assert_eq!(
        send_first("n,,n=user,r=nonce,whatever=x"),
        Ok(()),
        "optional extensions are ignored"
    );
    assert_eq!(
        send_first("n,,n=user,r=nonce,tokenauth=true"),
        Err(ScramError::Unsupported("a delegation token"))
    );
    assert_eq!(
        send_first("n,,m=x,n=user,r=nonce"),
        Err(ScramError::Unsupported("a mandatory extension"))
    );
    let long = "x".repeat(USER_BYTES_MAX + 1);
    for first in [
        "",
        "n",
        "n,",
        "n,,",
        "x,,n=user,r=nonce",
        "n,bob,n=user,r=nonce",
        "n,,user,r=nonce",
        "n,,n=,r=nonce",
        "n,,n=user",
        "n,,n=user,r=",
        "n,,n=user,r=a b",
        "n,,n=us=2cer,r=nonce",
        "n,,n=user=,r=nonce",
        "n,,n=user=2,r=nonce",
        "n,,n=us=é,r=nonce",
        "n,,n=us\0er,r=nonce",
        "n,,n=user,r=nonce,",
        "n,,n=user,r=nonce,=x",
        &format!("n,,n={long},r=nonce"),
        &format!("n,,n=user,r={}", "x".repeat(NONCE_BYTES_MAX + 1)),
        &format!("n,,n=user,r=nonce,a={}", "x".repeat(MESSAGE_BYTES_MAX)),
    ] {
        assert!(
            matches!(send_first(first), Err(ScramError::Malformed(_))),
            "{first:?}: {:?}",
            send_first(first)
        );
    }
}

#[test]
fn invalid_client_final_messages_are_rejected() {
    let credential = Credential::of_password(Mechanism::ScramSha256, b"secret", ITERATIONS);
    let bare = "n=user,r=theirs";
    let send_final = |change: &dyn Fn(String) -> String| {
        let first = format!("n,,{bare}");
        let find = |_: &str| Some(credential.clone());
        let (scram, response) =
            Scram::begin(Mechanism::ScramSha256, first.as_bytes(), "ours", &fakes(), find)
                .expect("valid client-first message");
        let (last, _) = prove(
            Mechanism::ScramSha256,
            bare,
            &String::from_utf8(response).expect("text"),
            b"secret",
            "n,,",
        );
        scram.finish(change(last).as_bytes()).map(drop)
    };
    assert_eq!(send_final(&|last| last), Ok(()));
    for change in [
        |_: String| String::new(),
        |last: String| last.replace("theirsours", "theirs"),
        |last: String| last.replace("theirsours", "theirsother"),
        |last: String| last.replace("theirsours", "theirsoursmore"),
        |last: String| last.replace("c=biws", "c=eSws"),
        |last: String| last.replace(",p=", ",q="),
        |last: String| last[..last.len() - 4].to_owned(),
        |last: String| format!("{last}AAAA"),
        |last: String| format!("{last},x=y"),
    ] {
        assert!(
            matches!(send_final(&change), Err(ScramError::Malformed(_))),
            "{}",
            change("c=biws,r=theirsours,p=...".into())
        );
    }
    assert_eq!(
        send_final(&|last| last.replace(",p=", ",x=y,p=")),
        Err(ScramError::InvalidCredentials),
        "the extension was not signed"
    );
    assert_eq!(
        send_final(&|last| last.replace(",p=", ",m=y,p=")),
        Err(ScramError::Unsupported("a mandatory extension"))
    );
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>, last: Vec<u8>) {
        let begun = Scram::begin(Mechanism::ScramSha256, &bytes, "ours", &fakes(), |_| None);
        prop_assert!(begun.is_err() || bytes.len() > 8);
        let (scram, _) =
            Scram::begin(Mechanism::ScramSha256, b"n,,n=user,r=theirs", "ours", &fakes(), |_| None)
                .expect("it begins");
        prop_assert!(scram.finish(&last).is_err());
    }

    #[test]
    fn almost_valid_messages_do_not_panic(
        first in "[ynp](=.{0,3})?,(a=.{0,5})?,(m=.{0,2},)?n=.{0,8}(=2C|=3D|=)?.{0,4},r=.{0,8}(,.{0,3}=.{0,4})?",
        last in "c=(biws|.{0,4}),r=(theirs|.{0,3})(ours|.{0,3}),(.{0,3}=.{0,3},)?p=[A-Za-z0-9+/]{0,44}={0,3}",
    ) {
        if let Ok((scram, answer)) =
            Scram::begin(Mechanism::ScramSha512, first.as_bytes(), "ours", &fakes(), |_| None)
        {
            prop_assert!(answer.starts_with(b"r="));
            prop_assert!(scram.finish(last.as_bytes()).is_err());
        }
        let (scram, _) =
            Scram::begin(Mechanism::ScramSha256, b"n,,n=user,r=theirs", "ours", &fakes(), |_| None)
                .expect("it begins");
        prop_assert!(scram.finish(last.as_bytes()).is_err());
    }

    #[test]
    fn name_escaping_round_trips(name in ".{1,60}") {
        prop_assume!(!name.contains('\0') && name.len() <= USER_BYTES_MAX);
        let written = name.replace('=', "=3D").replace(',', "=2C");
        prop_assert_eq!(name_of(&written), Ok(name));
    }
}
