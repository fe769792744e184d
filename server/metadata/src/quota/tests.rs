use super::*;

const MS: u64 = 1_000_000;

fn limited(produce: u64, fetch: u64) -> Quotas {
    let mut quotas = Quotas::new();
    quotas.set(
        &QuotaEntity::client(""),
        Quota { produce_bytes_per_s: produce, fetch_bytes_per_s: fetch },
    );
    quotas
}

#[test]
fn without_limits_nothing_is_counted() {
    let mut quotas = limited(0, 1000);
    assert_eq!(quotas.charge(0, ("", "a"), Direction::Produce, u64::MAX), 0);
    assert_eq!(quotas.clients(), 0);
}

#[test]
fn traffic_beyond_a_one_second_burst_is_throttled() {
    let mut quotas = limited(1000, 0);
    assert_eq!(quotas.charge(0, ("", "a"), Direction::Produce, 1000), 0);
    assert_eq!(quotas.charge(0, ("", "a"), Direction::Produce, 500), 500);
    assert_eq!(
        quotas.charge(0, ("", "b"), Direction::Produce, 1000),
        0,
        "each client has its own bucket"
    );
    assert_eq!(
        quotas.charge(500 * MS, ("", "a"), Direction::Produce, 1),
        1,
        "half a second paid for half the debt"
    );
    assert_eq!(
        quotas.charge(5000 * MS, ("", "a"), Direction::Produce, 1000),
        0,
        "nothing is saved up beyond a second"
    );
    assert_eq!(quotas.charge(5000 * MS, ("", "a"), Direction::Produce, u64::MAX), THROTTLE_MS_MAX);
}

#[test]
fn client_that_obeys_throttling_gets_the_rate() {
    let mut quotas = limited(10_000, 0);
    let (mut now, mut sent) = (0, 0u64);
    while now < 100_000 * MS {
        sent += 700;
        now += u64::from(quotas.charge(now, ("", "a"), Direction::Produce, 700)) * MS + MS / 10;
    }
    let fair = 10_000 * 100 + 10_000;
    assert!(
        (fair * 99 / 100..=fair + 700).contains(&sent),
        "{sent} bytes in 100 s at 10,000 bytes/s"
    );
}

#[test]
fn client_quota_overrides_the_default_and_can_be_removed() {
    let mut quotas = limited(10, 10);
    quotas.set(
        &QuotaEntity::client("a"),
        Quota { produce_bytes_per_s: 1_000_000, fetch_bytes_per_s: 0 },
    );
    assert_eq!(quotas.charge(0, ("", "a"), Direction::Produce, 1000), 0);
    assert!(
        quotas.charge(0, ("", "a"), Direction::Fetch, 1000) > 0,
        "an unset direction falls back to the default"
    );
    quotas.set(&QuotaEntity::client("a"), Quota::default());
    assert!(quotas.charge(0, ("", "a"), Direction::Produce, 1000) > 0);
    quotas.set_all(
        [(&QuotaEntity::client("b"), Quota { produce_bytes_per_s: 10, fetch_bytes_per_s: 0 })]
            .into_iter(),
    );
    assert_eq!(
        quotas.charge(0, ("", "a"), Direction::Produce, 1000),
        0,
        "there is no default any more"
    );
}

/// Removes the quotas in Kafka's order of precedence and checks that the next one applies.
#[test]
fn most_specific_quota_applies() {
    let entity = |user: Option<&str>, client: Option<&str>| QuotaEntity {
        user: user.map(Into::into),
        client: client.map(Into::into),
    };
    let order = [
        entity(Some("ann"), Some("app")),
        entity(Some("ann"), Some("")),
        entity(Some("ann"), None),
        entity(Some(""), Some("app")),
        entity(Some(""), Some("")),
        entity(Some(""), None),
        entity(None, Some("app")),
        entity(None, Some("")),
    ];
    let mut quotas = Quotas::new();
    for (n, entity) in order.iter().enumerate() {
        quotas.set(
            entity,
            Quota { produce_bytes_per_s: 1000 * (n as u64 + 1), fetch_bytes_per_s: 0 },
        );
        // Quotas of other users never apply.
        quotas.set(
            &QuotaEntity { user: Some("bob".into()), ..entity.clone() },
            Quota { produce_bytes_per_s: 1, fetch_bytes_per_s: 1 },
        );
    }
    for (n, entity) in order.iter().enumerate() {
        let (rate, by_user, by_client) =
            quotas.rate("ann", "app", Direction::Produce).expect("one is left");
        assert_eq!(
            (rate, by_user, by_client),
            (1000 * (n as u64 + 1), entity.user.is_some(), entity.client.is_some()),
            "{entity:?}"
        );
        quotas.set(entity, Quota::default());
    }
    assert_eq!(quotas.rate("ann", "app", Direction::Produce), None);
}

#[test]
fn clients_of_a_user_share_one_bucket() {
    let mut quotas = Quotas::new();
    quotas.set(
        &QuotaEntity { user: Some(String::new()), client: None },
        Quota { produce_bytes_per_s: 1000, fetch_bytes_per_s: 0 },
    );
    assert_eq!(quotas.charge(0, ("ann", "a"), Direction::Produce, 1000), 0);
    assert_eq!(quotas.charge(0, ("ann", "b"), Direction::Produce, 500), 500);
    assert_eq!(
        quotas.charge(0, ("bob", "a"), Direction::Produce, 1000),
        0,
        "another user has another bucket"
    );
    quotas.set(
        &QuotaEntity { user: Some("ann".into()), client: Some("a".into()) },
        Quota { produce_bytes_per_s: 1000, fetch_bytes_per_s: 0 },
    );
    assert_eq!(
        quotas.charge(0, ("ann", "a"), Direction::Produce, 1000),
        0,
        "a client with its own quota has its own bucket"
    );
    assert_eq!(quotas.clients(), 3);
}

#[test]
fn table_is_bounded_and_keeps_buckets_with_debt() {
    let mut quotas = limited(1000, 0);
    assert!(quotas.charge(0, ("", "debtor"), Direction::Produce, 1_000_000) > 0);
    for i in 0..CLIENTS_MAX - 1 {
        quotas.charge(0, ("", &format!("c{i}")), Direction::Produce, 100);
    }
    assert_eq!(quotas.clients(), CLIENTS_MAX);
    // All buckets still have debt, so new clients share one bucket.
    assert_eq!(quotas.charge(0, ("", "x"), Direction::Produce, 1000), 0);
    assert!(quotas.charge(0, ("", "y"), Direction::Produce, 1000) > 0);
    assert_eq!(quotas.clients(), CLIENTS_MAX);
    // A second later all but the debtor have paid.
    assert_eq!(quotas.charge(1000 * MS, ("", "z"), Direction::Produce, 1000), 0);
    assert_eq!(quotas.clients(), 2);
    assert!(quotas.charge(1000 * MS, ("", "debtor"), Direction::Produce, 1) > 0);
}
