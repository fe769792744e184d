//! Users and their SCRAM credentials. Each user has at least one credential, and at most one per
//! mechanism.

use super::{Catalog, CatalogError, Plan, names, records};
use crate::security::{self, Credential, FakeCredentials, Mechanism, USER_BYTES_MAX};
use millpond_wire::messages::{AlterUser, UserCredential};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of credentials across all users.
pub const CREDENTIALS_MAX: usize = 20_000;

impl Catalog {
    /// Returns a user's credential for a mechanism.
    #[must_use]
    pub fn credential(&self, user: &str, mechanism: Mechanism) -> Option<&Credential> {
        self.users.get(user)?.get(&mechanism)
    }

    /// Returns all users with their credentials, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &BTreeMap<Mechanism, Credential>)> {
        self.users.iter().map(|(name, kept)| (name.as_str(), kept))
    }

    /// Returns the credentials of one user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&BTreeMap<Mechanism, Credential>> {
        self.users.get(name)
    }

    /// Returns the generator of credentials for unknown users, which is the same on all nodes.
    /// `fallback` supplies the secret until the catalog has one.
    #[must_use]
    pub fn fake_credentials(
        &self,
        mechanism: Mechanism,
        fallback: &FakeCredentials,
    ) -> FakeCredentials {
        let real = self.users.values().filter_map(|credentials| credentials.get(&mechanism));
        self.fake_credentials.as_ref().unwrap_or(fallback).resembling(real)
    }

    /// Plans a change of a user's credentials. The first change also generates the random secret of
    /// [`Catalog::fake_credentials`].
    pub fn plan_user(&self, request: &AlterUser) -> Result<Plan, CatalogError> {
        let name = &request.name;
        let bad = |why: String| CatalogError::BadUser { name: names::shorten(name), why };
        if name.is_empty() || name.len() > USER_BYTES_MAX || name.chars().any(char::is_control) {
            return Err(bad(format!(
                "a name has 1 to {USER_BYTES_MAX} bytes, and no control characters"
            )));
        }
        let existing = self.users.get(name);
        let mut records = Vec::new();
        let mut named = BTreeSet::new();
        for number in &request.forget {
            let mechanism =
                mechanism(*number).ok_or_else(|| bad(format!("there is no mechanism {number}")))?;
            let exists = existing.is_some_and(|kept| kept.contains_key(&mechanism));
            if !exists && !request.again {
                return Err(CatalogError::UnknownUser {
                    name: names::shorten(name),
                    mechanism: mechanism.name(),
                });
            }
            if !named.insert(mechanism) {
                return Err(bad(format!("{} is named twice", mechanism.name())));
            }
            if exists {
                records.push(records::user(name, mechanism, None));
            }
        }
        let mut more = 0;
        for kept in &request.keep {
            let UserCredential { mechanism: number, iterations, salt, stored_key, server_key } =
                kept.clone();
            let mechanism =
                mechanism(number).ok_or_else(|| bad(format!("there is no mechanism {number}")))?;
            if !named.insert(mechanism) {
                return Err(bad(format!("{} is named twice", mechanism.name())));
            }
            let credential = Credential { salt, iterations, stored_key, server_key };
            if let Some(fault) = credential.validation_error(mechanism) {
                return Err(bad(fault));
            }
            more += usize::from(self.credential(name, mechanism).is_none());
            records.push(records::user(name, mechanism, Some(&credential)));
        }
        // No other protocol can set this one, so it would keep the old password valid.
        if !named.is_empty() && self.credential(name, Mechanism::ScramSha1).is_some() {
            named.insert(Mechanism::ScramSha1);
            records.push(records::user(name, Mechanism::ScramSha1, None));
        }
        let loses_all = existing.is_some_and(|kept| kept.keys().all(|it| named.contains(it)));
        if loses_all && request.keep.is_empty() && self.accounts.contains_key(name) {
            // A later user of this name must not inherit the roles.
            records.push(records::account(name, None));
        }
        let all: usize = self.users.values().map(BTreeMap::len).sum();
        if more > 0 && all + more > CREDENTIALS_MAX {
            return Err(CatalogError::Full {
                what: "credentials of users",
                count: all,
                max: CREDENTIALS_MAX,
            });
        }
        if self.fake_credentials.is_none() && !records.is_empty() {
            records.push(records::login_secret(&security::random()));
        }
        Ok(Plan { records, topic: None })
    }

    pub(super) fn put_credential(
        &mut self,
        user: String,
        mechanism: Mechanism,
        credential: Option<Credential>,
    ) {
        match credential {
            Some(credential) => {
                self.users.entry(user).or_default().insert(mechanism, credential);
            }
            None => {
                if let Some(kept) = self.users.get_mut(&user) {
                    kept.remove(&mechanism);
                    if kept.is_empty() {
                        self.users.remove(&user);
                    }
                }
            }
        }
    }
}

fn mechanism(number: u32) -> Option<Mechanism> {
    Mechanism::of_number(i8::try_from(number).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire_credential(mechanism: Mechanism, byte: u8) -> UserCredential {
        let key = vec![byte; mechanism.key_bytes()];
        let mechanism = mechanism.number() as u32;
        UserCredential {
            mechanism,
            iterations: 4_096,
            salt: vec![byte; 9],
            stored_key: key.clone(),
            server_key: key,
        }
    }

    fn alter(name: &str, keep: Vec<UserCredential>, forget: &[u32]) -> AlterUser {
        AlterUser { name: name.into(), keep, forget: forget.to_vec(), again: false }
    }

    fn apply(catalog: &mut Catalog, request: &AlterUser) {
        let plan = catalog.plan_user(request).expect("valid request");
        for record in &plan.records {
            catalog.apply(&record.key, record.value.as_deref()).expect("planned record applies");
        }
        catalog.check();
    }

    #[test]
    fn users_are_created_updated_and_deleted() {
        let mut catalog = Catalog::new();
        let (short, long) = (Mechanism::ScramSha256, Mechanism::ScramSha512);
        apply(
            &mut catalog,
            &alter("a/b=c,d", vec![wire_credential(short, 0x0f), wire_credential(long, 0xf0)], &[]),
        );
        let stored = |catalog: &Catalog, mechanism| {
            catalog.credential("a/b=c,d", mechanism).map(|c| c.stored_key.clone())
        };
        assert_eq!(
            (stored(&catalog, short), stored(&catalog, long)),
            (Some(vec![0x0f; 32]), Some(vec![0xf0; 64]))
        );
        assert_eq!(catalog.credential("a", short), None);
        apply(&mut catalog, &alter("a/b=c,d", vec![wire_credential(short, 7)], &[2]));
        assert_eq!((stored(&catalog, short), stored(&catalog, long)), (Some(vec![7; 32]), None));
        apply(&mut catalog, &alter("a/b=c,d", vec![], &[1]));
        let gone = alter("a/b=c,d", vec![], &[1]);
        assert!(catalog.plan_user(&gone).is_err());
        assert!(
            !catalog
                .plan_user(&AlterUser { again: true, ..gone })
                .expect("a retried deletion succeeds")
                .changes()
        );
        assert_eq!(catalog.users().count(), 0);
        assert_eq!(Catalog { fake_credentials: None, ..catalog }, Catalog::new());
    }

    const SHA_256: Mechanism = Mechanism::ScramSha256;

    fn fake_salt(catalog: &Catalog, process_secret: u8) -> Vec<u8> {
        let fakes = catalog.fake_credentials(SHA_256, &FakeCredentials::new(&[process_secret; 32]));
        fakes.credential(SHA_256, "unknown").salt
    }

    #[test]
    fn fake_salts_have_the_format_of_real_ones() {
        for salt in [vec![0xff; 64], vec![0xff; 128], b"1kq3v0z8m2c7x5b9n4w6r1t0ya".to_vec()] {
            let mut catalog = Catalog::new();
            let real = UserCredential { salt: salt.clone(), ..wire_credential(SHA_256, 1) };
            apply(&mut catalog, &alter("u", vec![real], &[]));
            let fake = fake_salt(&catalog, 0);
            assert_ne!(fake, salt);
            assert_eq!((fake.len(), fake.is_ascii()), (salt.len(), salt.is_ascii()));
        }
    }

    #[test]
    fn fake_salts_are_stable_across_nodes_and_user_changes() {
        let (mut leader, mut follower) = (Catalog::new(), Catalog::new());
        let plan = leader.plan_user(&alter("u", vec![wire_credential(SHA_256, 1)], &[]));
        for record in plan.expect("valid request").records {
            for catalog in [&mut leader, &mut follower] {
                catalog.apply(&record.key, record.value.as_deref()).expect("valid record");
            }
        }
        assert_eq!(fake_salt(&leader, 1), fake_salt(&follower, 2));
        apply(&mut leader, &alter("v", vec![wire_credential(SHA_256, 2)], &[]));
        assert_eq!(fake_salt(&leader, 1), fake_salt(&follower, 2));
    }

    #[test]
    fn invalid_users_are_rejected() {
        let catalog = Catalog::new();
        let refuse =
            |request: &AlterUser| catalog.plan_user(request).expect_err("refused").to_string();
        let good = wire_credential(Mechanism::ScramSha256, 1);
        let long = "x".repeat(USER_BYTES_MAX + 1);
        for name in ["", "a\nb", "\0", &long] {
            assert!(refuse(&alter(name, vec![good.clone()], &[])).contains("1 to 255 bytes"));
        }
        assert!(
            refuse(&alter("u", vec![], &[1]))
                .contains("no user u with a password for SCRAM-SHA-256")
        );
        assert!(refuse(&alter("u", vec![], &[9])).contains("no mechanism 9"));
        assert!(refuse(&alter("u", vec![good.clone(), good.clone()], &[])).contains("named twice"));
        for (wrong, expected) in [
            (UserCredential { iterations: 4_095, ..good.clone() }, "iterations"),
            (UserCredential { iterations: 16_385, ..good.clone() }, "iterations"),
            (UserCredential { salt: vec![], ..good.clone() }, "salt"),
            (UserCredential { salt: vec![0; 129], ..good.clone() }, "salt"),
            (UserCredential { stored_key: vec![0; 33], ..good.clone() }, "a key of 33 bytes"),
            (UserCredential { server_key: vec![], ..good.clone() }, "a key of 0 bytes"),
            (UserCredential { mechanism: 2, ..good.clone() }, "a key of 32 bytes"),
            (UserCredential { mechanism: 300, ..good.clone() }, "no mechanism 300"),
        ] {
            let refused = refuse(&alter("u", vec![wrong], &[]));
            assert!(refused.contains(expected), "{refused}");
        }
    }

    #[test]
    fn damaged_records_are_refused() {
        let mut catalog = Catalog::new();
        let record = records::user(
            "u",
            Mechanism::ScramSha256,
            Some(&Credential {
                salt: vec![1],
                iterations: 4_096,
                stored_key: vec![2; 32],
                server_key: vec![3; 32],
            }),
        );
        let value = String::from_utf8(record.value.expect("a value").to_vec()).expect("text");
        catalog.apply(&record.key, Some(value.as_bytes())).expect("valid record");
        for (from, to) in [
            ("4096", "1"),
            ("\"01\"", "\"0\""),
            ("\"01\"", "\"0x\""),
            ("0202", "02"),
            ("\"v\":1", "\"v\":2"),
        ] {
            let damaged = value.replacen(from, to, 1);
            assert_ne!(damaged, value);
            catalog.apply(&record.key, Some(damaged.as_bytes())).expect_err(&damaged);
        }
        catalog.apply(b"user/SCRAM-MD5/u", None).expect_err("no such mechanism");
        catalog.apply(b"user/u", None).expect_err("no mechanism");
    }
}
