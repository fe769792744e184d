use super::*;

const MS: Nanos = 1_000_000;
const RATE: u64 = 64 << 20;

/// Runs `ticks` ticks with catch-up traffic and write latency `wait`, and returns the resulting
/// rate.
fn ticks(rate: &mut CatchUpRate, ticks: usize, wait: Nanos) -> u64 {
    for _ in 0..ticks {
        (0..10).for_each(|_| rate.record_latency(wait));
        rate.allowed(RATE);
        rate.tick();
    }
    rate.allowed(RATE)
}

#[test]
fn rate_backs_off_under_high_latency_and_recovers() {
    let mut rate = CatchUpRate::default();
    assert_eq!(rate.allowed(RATE), RATE / 8, "it begins low");
    assert_eq!(ticks(&mut rate, 100, 2 * MS), RATE);
    assert_eq!(ticks(&mut rate, 20, 4 * MS), RATE, "a small increase is ignored");
    assert_eq!(ticks(&mut rate, 2, 20 * MS), RATE / 4);
    assert_eq!(ticks(&mut rate, 50, 20 * MS), FLOOR, "never below the floor");
    assert_eq!(ticks(&mut rate, 64, 2 * MS), RATE);
}

#[test]
fn rate_backs_off_on_tail_latency() {
    let mut rate = CatchUpRate::default();
    let mut hundred = |late: usize| {
        (0..100).for_each(|n| rate.record_latency(if n < late { 6 * MS } else { MS }));
        rate.tick();
        rate.allowed(RATE)
    };
    (0..100).for_each(|_| _ = hundred(0));
    assert_eq!([hundred(5), hundred(5)], [RATE; 2], "one in twenty");
    assert_eq!([hundred(6), hundred(6)], [RATE / 2, RATE / 4]);
}

#[test]
fn rate_rises_without_writers_and_low_limit_is_unchanged() {
    let mut rate = CatchUpRate::default();
    ticks(&mut rate, 10, MS);
    assert_eq!((ticks(&mut rate, 10, 100 * MS), rate.allowed(64 << 10)), (FLOOR, 64 << 10));
    for _ in 0..FULL_STEPS {
        rate.allowed(RATE);
        rate.tick();
    }
    assert_eq!(rate.allowed(RATE), RATE);
}

#[test]
fn rate_resets_after_pause() {
    let mut rate = CatchUpRate::default();
    assert_eq!(ticks(&mut rate, 100, MS), RATE);
    (0..PAUSE_TICKS).for_each(|_| rate.tick());
    assert_eq!(rate.allowed(RATE), RATE, "a short pause does not reset the rate");
    (0..=PAUSE_TICKS).for_each(|_| rate.tick());
    assert_eq!(rate.allowed(RATE), RATE / 8);
}

#[test]
fn baseline_adapts_to_slower_cluster() {
    let mut rate = CatchUpRate::default();
    ticks(&mut rate, 400, MS);
    assert_eq!(ticks(&mut rate, (WINDOW_TICKS as usize) * (WINDOWS + 1), 10 * MS), RATE);
}

#[test]
fn limiter_enforces_rate() {
    let mut limiter = RateLimiter::default();
    let waits: Vec<Nanos> = (0..3).map(|_| limiter.wait(5 * MS, 1 << 20, 1 << 30)).collect();
    assert_eq!(waits, [0, 976_563, 1_953_125]);
    assert_eq!(limiter.wait(500 * MS, 1, 1 << 30), 0, "unused budget does not accumulate");
    limiter.take(1 << 20);
    assert_eq!(limiter.delay(500 * MS, 1 << 20), 1_000_000_954, "and the byte before");
    assert_eq!(limiter.delay(1_000 * MS, 1 << 20), 500_000_954);
    assert_eq!(limiter.delay(1_000 * MS, 1 << 30), 488_283, "the remainder uses the new rate");
}

#[test]
fn a_few_slow_writes_do_not_hold_the_rate_at_the_floor() {
    let mut rate = CatchUpRate::default();
    ticks(&mut rate, 10, MS);
    for _ in 0..200 {
        rate.record_latency(20 * MS);
        rate.allowed(RATE);
        rate.tick();
    }
    assert!(rate.allowed(RATE) >= 8 * FLOOR);
    rate.fixed = 3 * RATE;
    assert_eq!(ticks(&mut rate, 50, 20 * MS), 3 * RATE, "a fixed rate does not adapt");
}
