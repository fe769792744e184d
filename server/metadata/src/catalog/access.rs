//! Plans that give all regions the same users and ACLs.
//!
//! Any region can change them, also while it is cut off. Of two changes of one user or one ACL, the
//! one with the later stamp wins as a whole. [`super::stamps`] defines subjects and buckets.

use super::{
    Catalog, CatalogError, ClusterVersion, Plan, names,
    records::{self, MetaRecord},
    regions::RegionId,
    stamps::Stamp,
};
use crate::{
    keyed::Record,
    security::{self, fingerprint},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Size at which a plan ends, so that it fits into a batch, and a response for another region.
const PLAN_BYTES: usize = 256 << 10;
/// The stamps that one plan adds or forgets.
const UPKEEP_MAX: usize = 200;
/// How long a deletion is remembered at least. No message between regions takes that long.
const DELETION_KEPT_MS: i64 = 3_600_000;

/// The values of a subject's records, by their keys. A deleted subject has none.
type Records = BTreeMap<String, String>;

/// A user or an ACL as another region has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subject {
    name: String,
    stamp: Stamp,
    records: Records,
}

/// A step of the replication of users and ACLs.
#[derive(Clone, Debug)]
pub enum AccessChange {
    /// Takes over those of another region's subjects that are later than this one's.
    Merge(Vec<Subject>),
    /// Stamps some of the subjects that are older than this region.
    Adopt,
    /// Forgets some old deletions. All regions must have had equal digests just before this time.
    Forget(i64),
}

/// Returns the subject to which a record belongs.
fn subject_of(key: &[u8]) -> Option<String> {
    let key = str::from_utf8(key).ok()?;
    let of_credential = || Some(key.strip_prefix("user/")?.split_once('/')?.1);
    let user = key.strip_prefix("account/").or_else(of_credential);
    user.map(|name| format!("user/{name}")).or_else(|| key.starts_with("acl/").then(|| key.into()))
}

fn put(records: &mut Records, Record { key, value }: &Record) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match value {
        Some(value) => records.insert(text(key), text(value)),
        None => records.remove(&text(key)),
    };
}

fn hash_of(records: &Records) -> Option<u64> {
    (!records.is_empty()).then(|| u64::from_le_bytes(fingerprint(&format!("{records:?}"))))
}

impl Catalog {
    fn records_of(&self, subject: &str) -> Records {
        let mut all = Records::new();
        if let Some(name) = subject.strip_prefix("user/") {
            for (mechanism, credential) in self.user(name).into_iter().flatten() {
                put(&mut all, &records::user(name, *mechanism, Some(credential)));
            }
            put(&mut all, &records::account(name, self.accounts.get(name)));
        } else if let Ok(MetaRecord::Acl(acl, _)) = records::read(subject.as_bytes(), None) {
            put(&mut all, &records::acl(&acl, self.acls.contains(&acl)));
        }
        all
    }

    /// Returns the stamp of a subject, or that which it will get if it is older than this region.
    fn stamp_of(&self, subject: &str) -> Option<Stamp> {
        self.stamps.get(subject).or_else(|| {
            let hash = Some(hash_of(&self.records_of(subject))?);
            Some(Stamp { time_ms: 0, region: self.regions.me()?, hash })
        })
    }

    /// Adds the stamps of the users and ACLs that a plan changes, if the cluster is or was a
    /// region.
    pub fn stamped(&self, mut plan: Plan, now_ms: i64) -> Plan {
        let me = self.regions.me().filter(|_| self.version >= ClusterVersion::REGION_JOURNALS);
        if me.is_none() && self.stamps.iter().next().is_none() {
            return plan;
        }
        let mut changed = BTreeMap::<String, Records>::new();
        for record in &plan.records {
            if let Some(subject) = subject_of(&record.key) {
                put(changed.entry(subject).or_insert_with_key(|it| self.records_of(it)), record);
            }
        }
        for (subject, records) in changed {
            let earlier_ms = self.stamps.get(&subject).map_or(0, |it| it.time_ms);
            let (time_ms, region) =
                (now_ms.max(earlier_ms.saturating_add(1)), me.unwrap_or(RegionId::MAX));
            plan.records.push(records::stamp(
                &subject,
                Some(Stamp { time_ms, region, hash: hash_of(&records) }),
            ));
        }
        plan
    }

    /// Returns the digest of each bucket of subjects.
    #[must_use]
    pub fn access_digests(&self) -> Vec<u64> {
        (0..=u8::MAX).map(|bucket| self.stamps.digest(bucket)).collect()
    }

    /// Returns the subjects of some buckets for which another region has other digests, beginning
    /// with the bucket `first`.
    #[must_use]
    pub fn differing_subjects(&self, digests: &[u64], first: u8) -> Vec<Subject> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        for bucket in (0..=u8::MAX).map(|step| first.wrapping_add(step)) {
            if bytes < PLAN_BYTES
                && digests.get(usize::from(bucket)) != Some(&self.stamps.digest(bucket))
            {
                for (name, stamp) in self.stamps.in_bucket(bucket) {
                    let records = self.records_of(name);
                    bytes += name.len() + records.values().map(String::len).sum::<usize>();
                    all.push(Subject { name: name.to_owned(), stamp, records });
                }
            }
        }
        all
    }

    /// Plans a step of the replication. One that changes something may have left more to do.
    ///
    /// # Errors
    /// If another region has sent an invalid record.
    pub fn plan_access(&self, change: &AccessChange) -> Result<Plan, CatalogError> {
        let records = match change {
            _ if self.version < ClusterVersion::REGION_JOURNALS => Vec::new(),
            AccessChange::Merge(subjects) => self.merged(subjects)?,
            AccessChange::Adopt => {
                let users = self.users_of(None).into_iter().map(|name| format!("user/{name}"));
                let acls =
                    self.acls.iter().filter_map(|it| subject_of(&records::acl(it, true).key));
                let new = users.chain(acls).filter(|it| self.stamps.get(it).is_none());
                let stamp = |it: String| Some(records::stamp(&it, Some(self.stamp_of(&it)?)));
                new.filter_map(stamp).take(UPKEEP_MAX).collect()
            }
            AccessChange::Forget(now_ms) => {
                let is_old =
                    |it: &Stamp| it.hash.is_none() && it.time_ms < now_ms - DELETION_KEPT_MS;
                let old = self.stamps.iter().filter(|(_, stamp)| is_old(stamp));
                old.take(UPKEEP_MAX).map(|(subject, _)| records::stamp(subject, None)).collect()
            }
        };
        Ok(Plan { records, topic: None })
    }

    fn merged(&self, subjects: &[Subject]) -> Result<Vec<Record>, CatalogError> {
        let (mut all, mut bytes, mut seen) = (Vec::new(), 0, BTreeSet::new());
        for Subject { name, stamp, records } in subjects {
            let is_later = self.stamp_of(name).is_none_or(|own| own.rank() < stamp.rank());
            if !is_later || bytes >= PLAN_BYTES || !seen.insert(name) {
                continue;
            }
            let is_valid = |(key, value): (&String, &String)| {
                subject_of(key.as_bytes()).as_ref() == Some(name)
                    && records::read(key.as_bytes(), Some(value.as_bytes())).is_ok()
            };
            if !records.iter().all(is_valid) || hash_of(records) != stamp.hash {
                let why = "another region has sent an invalid record".into();
                return Err(CatalogError::BadUser { name: names::shorten(name), why });
            }
            let stale = self.records_of(name).into_keys().filter(|key| !records.contains_key(key));
            let changes = stale
                .map(|key| (key, None))
                .chain(records.clone().into_iter().map(|(key, value)| (key, Some(value))));
            let changes = changes
                .map(|(key, value)| Record { key: key.into(), value: value.map(Into::into) });
            for record in changes.chain([records::stamp(name, Some(*stamp))]) {
                bytes += record.key.len() + record.value.as_ref().map_or(0, |it| it.len());
                all.push(record);
            }
        }
        if self.fake_credentials.is_none() && !all.is_empty() {
            all.push(records::login_secret(&security::random()));
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        catalog::{
            Account, AccountChange,
            regions::{Edit, Region, RegionMap, Step, Vote},
        },
        security::{Credential, Mechanism, role::Grant},
    };

    fn commit(catalog: &mut Catalog, plan: Plan) {
        for record in plan.records {
            catalog.apply(&record.key, record.value.as_deref()).expect("the record is valid");
        }
    }

    fn step(catalog: &mut Catalog, change: &AccessChange) {
        commit(catalog, catalog.plan_access(change).expect("the subjects are valid"));
    }

    fn change(catalog: &mut Catalog, now_ms: i64, change: &AccountChange) {
        commit(
            catalog,
            catalog.stamped(catalog.plan_account(change).expect("it is valid"), now_ms),
        );
    }

    fn create_ann(role: &str, mechanism: Mechanism) -> AccountChange {
        let roles = [Grant { database: "shop".into(), role: role.into() }].into();
        let credentials = vec![(mechanism, Credential::of_salted(mechanism, b"x", vec![1], 4096))];
        AccountChange::Create {
            name: "ann".into(),
            account: Account { roles, ..Account::default() },
            credentials,
        }
    }

    fn exchange([one, other]: &mut [Catalog; 2]) {
        step(one, &AccessChange::Merge(other.differing_subjects(&one.access_digests(), 0)));
        step(other, &AccessChange::Merge(one.differing_subjects(&other.access_digests(), 7)));
        assert_eq!(one.access_digests(), other.access_digests());
        assert_eq!((&one.users, &one.accounts), (&other.users, &other.accounts));
    }

    /// Returns two regions that each had a user `ann` before they were joined.
    fn joined() -> [Catalog; 2] {
        let region = |cluster: u64| Region {
            name: cluster.to_string(),
            cluster,
            addresses: vec!["a:1".into()],
            is_lost: false,
        };
        let base = RegionMap::founded(9, region(1)).edited(&[Edit::Add(region(2))]).ok().flatten();
        let vote = Vote { base: base.expect("it is allowed"), step: Step::Learn };
        let anns = [(1, "read", Mechanism::ScramSha256), (2, "dbOwner", Mechanism::ScramSha512)];
        let mut both = anns.map(|(cluster, role, mechanism)| {
            let mut catalog =
                Catalog { version: ClusterVersion::REGION_JOURNALS, ..Catalog::new() };
            change(&mut catalog, 5, &create_ann(role, mechanism));
            let plan = catalog.plan_vote(cluster, &vote);
            commit(&mut catalog, plan);
            step(&mut catalog, &AccessChange::Adopt);
            catalog
        });
        exchange(&mut both);
        both
    }

    #[test]
    fn user_of_the_first_region_replaces_its_namesake_as_a_whole() {
        let [_, second] = joined();
        assert_eq!(Vec::from_iter(second.users["ann"].keys()), [&Mechanism::ScramSha256]);
        assert_eq!(
            Vec::from_iter(second.accounts["ann"].roles.iter().map(|it| &it.role)),
            ["read"]
        );
    }

    #[test]
    fn deletion_spreads_whatever_the_clocks_show_and_is_forgotten_later() {
        let (mut both, drop) = (joined(), AccountChange::Drop(vec!["ann".into()]));
        change(&mut both[0], 900, &drop);
        change(&mut both[0], 900, &create_ann("read", Mechanism::ScramSha256));
        exchange(&mut both);
        change(&mut both[1], 100, &drop);
        exchange(&mut both);
        assert!(both[0].users_of(None).is_empty());
        let kept = [1_000, 1_000 + DELETION_KEPT_MS].map(|now_ms| {
            step(&mut both[0], &AccessChange::Forget(now_ms));
            both[0].stamps.iter().count()
        });
        assert_eq!(kept, [1, 0]);
        exchange(&mut both);
    }

    #[test]
    fn region_cannot_write_other_records_as_a_user() {
        let records = Records::from([("version".to_owned(), r#"{"v":1,"cluster":1}"#.to_owned())]);
        let stamp = Stamp { time_ms: 9, region: 1, hash: hash_of(&records) };
        let forged = AccessChange::Merge(vec![Subject { name: "user/x".into(), stamp, records }]);
        assert!(joined()[0].plan_access(&forged).is_err());
    }
}
