//! `millpond top`: the health and activity of a cluster, live in the terminal.
//!
//! `snapshot` requests the data, `frame` turns it into lines, and `screen` owns the terminal.

mod frame;
mod screen;
mod snapshot;

use crate::{
    fail::Result,
    global::Global,
    out::Out,
    remote::{Remote, Timeouts},
};
use clap::Args;
use frame::Area;
use screen::{Event, Screen};
use snapshot::Snapshot;
use std::{
    io::{self, IsTerminal},
    pin::pin,
    time::Duration,
};

/// Timeouts of the requests for one frame. They leave time to move on from a node that hangs.
const TIMEOUTS: Timeouts =
    Timeouts { attempt: Duration::from_secs(3), total: Duration::from_secs(10) };
/// Minimum time between two frames.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Size of a single frame. In a terminal, its width applies instead.
const ONCE: Area = Area { columns: 100, rows: 100 };

/// Show health, rates, nodes, busy topics and lagging groups, live
#[derive(Args)]
#[command(after_help = "\
Press q or Ctrl-C to quit. With --json, or if standard output is no terminal,
the command prints one frame. Nodes take a sample every 5 seconds.")]
pub(crate) struct Top {
    /// Time between two frames, at least 100ms
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = parse_interval)]
    interval: Duration,
    /// Print one frame and exit
    #[arg(long)]
    once: bool,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = humantime::parse_duration(text).map_err(|e| e.to_string())?;
    if interval < INTERVAL_MIN {
        Err(format!("give at least {INTERVAL_MIN:?}"))
    } else {
        Ok(interval)
    }
}

impl Top {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::open(global, "", TIMEOUTS).await?;
        let snapshot = Snapshot::fetch(&remote).await.unless_empty()?;
        if out.json {
            return out.value(&snapshot.to_json());
        }
        if self.once || !io::stdout().is_terminal() {
            let columns = screen::area().map_or(ONCE.columns, |area| area.columns);
            return out.line(frame::render(&snapshot, Area { columns, ..ONCE }).join("\n"));
        }
        self.watch(&remote, snapshot).await
    }

    /// Draws frames until the user quits. Failed requests are shown, and repeated for each frame.
    async fn watch(&self, remote: &Remote, mut snapshot: Snapshot) -> Result {
        let mut screen = Screen::open()?;
        loop {
            let mut next = pin!(async {
                tokio::time::sleep(self.interval).await;
                Snapshot::fetch(remote).await
            });
            snapshot = loop {
                screen.draw(|area| frame::render(&snapshot, area))?;
                tokio::select! {
                    next = &mut next => break next,
                    event = screen.event() => match event {
                        Event::Quit => return Ok(()),
                        Event::Resized => {}
                    },
                }
            };
        }
    }
}
