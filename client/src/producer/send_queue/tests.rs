use super::*;
use crate::producer::IN_FLIGHT_MAX;

const CONFIG: SendConfig = SendConfig {
    in_flight_max: IN_FLIGHT_MAX,
    linger: Some(Duration::ZERO),
    delivery_timeout: Duration::from_secs(3600),
    batch_bytes: 64,
    compression: Compression::None,
    producer_id: Some(7),
};

fn lost() -> Outcome {
    let error = Error::Lost {
        doing: "sending".into(),
        endpoint: "there:1".into(),
        why: "the connection ended".into(),
        effect: Effect::Unknown,
    };
    Outcome::Retry { error, wait: Duration::ZERO }
}

/// Model of a partition with the server's deduplication window, tracked by batch number.
#[derive(Default)]
struct Server {
    last: u64,
}

impl Server {
    /// Returns true if the batch is appended or is a duplicate, and false if an earlier batch is
    /// missing.
    fn accepts(&mut self, number: u64) -> bool {
        assert!(
            number + IN_FLIGHT_MAX as u64 > self.last,
            "batch {number} was resent, but the server only remembers batches after {}",
            self.last - 5
        );
        let follows = number <= self.last + 1;
        self.last = self.last.max(if follows { number } else { 0 });
        follows
    }
}

/// A retried batch stays within the server's deduplication window, whichever responses are lost.
#[test]
fn retries_stay_within_dedup_window() {
    for seed in 1..=300_u64 {
        let (mut queue, mut server, mut now) =
            (SendQueue::new("t".into(), 0, "there:1".into(), 0), Server::default(), Instant::now());
        let mut rng_state = seed;
        let mut draw = |of: u64| {
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (rng_state >> 33) % of
        };
        for _ in 0..300 {
            now += Duration::from_millis(10);
            let mut prepaid = 1 << 20;
            let put = |builder: &mut Builder| {
                builder.append(0, None, Some(&[0; 40]), &[] as &[(&[u8], Option<&[u8]>)])
            };
            assert!(matches!(
                queue.append(&CONFIG, CONFIG.batch_bytes, || now, 60, &mut prepaid, put),
                Appended::Done { .. }
            ));
            while let Next::Send(batch) = queue.next(&CONFIG, now, true) {
                queue.sent(batch);
                queue.check(&CONFIG);
            }
            // Either the connection fails after some of the batches arrived, or the oldest batch
            // gets its response.
            let all = draw(4) == 0;
            let arrive = draw(queue.in_flight.len() as u64 + 1) as usize;
            let out: Vec<u64> = queue.in_flight.iter().map(|flight| flight.number).collect();
            for (at, number) in out.into_iter().enumerate().take(if all { usize::MAX } else { 1 }) {
                let took = (!all || at < arrive).then(|| server.accepts(number));
                let outcome = match took {
                    Some(true) if !all || draw(3) == 0 => {
                        Outcome::Acked(Acked { base_offset: Some(number), append_time_ms: None })
                    }
                    Some(false) => Outcome::Gap(Error::Invalid("a gap".into())),
                    _ => lost(),
                };
                let _ = queue.on_outcome(&CONFIG, now, number, outcome, |_| Duration::ZERO);
                queue.check(&CONFIG);
            }
        }
        assert!(server.last > 20, "hardly anything was sent: {}", server.last);
    }
}
