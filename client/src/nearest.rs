//! Chooses among the regions of an application: the healthy one with the shortest round trip.

use crate::{
    client::{Client, ClientBuilder},
    error::Result,
};
use bson::doc;
use std::time::Duration;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

/// The round trips that are measured. The first also opens a connection.
const PROBES: usize = 3;
/// How long the other regions may take after the first healthy one has responded.
const GRACE: Duration = Duration::from_millis(250);

/// A region that has responded.
struct Candidate {
    client: Client,
    is_healthy: bool,
    round_trip: Duration,
}

impl ClientBuilder {
    /// Connects to the nearest healthy region, or to the nearest one if none is healthy. Each of
    /// `regions` lists the bootstrap servers of one, as for [`Self::bootstrap`].
    ///
    /// A region is healthy while it has contact with a majority of the regions. The client stays
    /// with its region: connect again when requests to it time out.
    ///
    /// ```no_run
    /// # async fn example() -> millpond_client::Result<()> {
    /// let regions = ["eu1:7400,eu2:7400", "us1:7400,us2:7400"];
    /// let client = millpond_client::Client::builder().connect_nearest(&regions).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If no region responds within the API timeout, or all reject this client.
    pub async fn connect_nearest(self, regions: &[&str]) -> Result<Client> {
        let mut probes = JoinSet::new();
        for servers in regions {
            probes.spawn(probe(self.clone().without_bootstrap().bootstrap(servers)));
        }
        let (mut candidates, mut failure, mut deadline) = (Vec::new(), None, None);
        loop {
            let next = match deadline {
                None => probes.join_next().await,
                Some(deadline) => timeout_at(deadline, probes.join_next()).await.unwrap_or(None),
            };
            match next.map(|joined| joined.expect("a probe neither panics nor is aborted")) {
                None => break,
                Some(Err(error)) => failure = Some(error),
                Some(Ok(candidate)) => {
                    let wait = if candidate.is_healthy { GRACE } else { self.connect_within() };
                    let end = Instant::now() + wait;
                    deadline = Some(deadline.map_or(end, |known: Instant| known.min(end)));
                    candidates.push(candidate);
                }
            }
        }
        match (candidates.into_iter().min_by_key(|it| (!it.is_healthy, it.round_trip)), failure) {
            (Some(nearest), _) => Ok(nearest.client),
            (None, Some(error)) => Err(error),
            (None, None) => self.connect().await,
        }
    }
}

async fn probe(builder: ClientBuilder) -> Result<Candidate> {
    let client = builder.connect().await?;
    let (mut is_healthy, mut round_trip) = (false, Duration::MAX);
    for _ in 0..PROBES {
        let sent = Instant::now();
        let reply = client.run_command("admin", doc! {"regionHealth": 1}).await?;
        round_trip = round_trip.min(sent.elapsed());
        is_healthy = reply.get_bool("healthy").unwrap_or(false);
    }
    Ok(Candidate { client, is_healthy, round_trip })
}
