//! The terminal while `top` runs: the alternate screen, single keys and signals.

use super::frame::Area;
use crate::fail::{Fail, Result};
use console::Term;
use std::{
    io::{self, Write},
    process::{Command, Stdio},
};
use tokio::{
    io::{AsyncReadExt, Stdin},
    signal::unix::{Signal, SignalKind, signal},
};

/// Switches to the alternate screen, and turns the cursor and line wrapping off.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Reverts [`ENTER`].
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const CTRL_C: u8 = 3;
/// Size of a terminal that reports none.
const ASSUMED: Area = Area { columns: 80, rows: 24 };

/// An input that needs a reaction.
pub(super) enum Event {
    Quit,
    Resized,
}

/// The terminal. Dropping this value restores it.
pub(super) struct Screen {
    /// The previous mode; `None` if standard input is no terminal or `stty` is missing. Keys are
    /// then not read, and Ctrl-C arrives as a signal.
    saved: Option<String>,
    keys: Stdin,
    interrupt: Signal,
    terminate: Signal,
    resize: Signal,
}

/// Returns the size of the terminal at standard output, if there is one.
pub(super) fn area() -> Option<Area> {
    let (rows, columns) = Term::stdout().size_checked()?;
    Some(Area { columns: columns.into(), rows: rows.into() })
}

impl Screen {
    pub(super) fn open() -> Result<Self> {
        let listen = |kind| signal(kind).map_err(|e| Fail::io("handle signals", &e));
        let screen = Self {
            saved: stty(&["-g"]),
            keys: tokio::io::stdin(),
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            resize: listen(SignalKind::window_change())?,
        };
        if screen.saved.is_some() {
            // With `-isig`, Ctrl-Z cannot suspend the process while the terminal is in this mode.
            stty(&["-icanon", "-echo", "-isig", "min", "1"]);
        }
        write(ENTER)?;
        Ok(screen)
    }

    /// Replaces the contents with the lines that `render` returns for the current size.
    pub(super) fn draw(&self, render: impl FnOnce(Area) -> Vec<String>) -> Result {
        let area = area().unwrap_or(ASSUMED);
        let mut lines = render(area);
        lines.resize(area.rows, String::new());
        // Each line is erased before it is written, since erasing after it would cut a full line.
        write(&format!("\x1b[H\x1b[K{}", lines.join("\r\n\x1b[K")))
    }

    /// Waits for the next event. Cancelling the future loses none.
    pub(super) async fn event(&mut self) -> Event {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return Event::Quit,
                _ = self.terminate.recv() => return Event::Quit,
                _ = self.resize.recv() => return Event::Resized,
                key = self.keys.read_u8(), if self.saved.is_some() => {
                    if matches!(key, Ok(b'q' | b'Q' | CTRL_C) | Err(_)) {
                        return Event::Quit;
                    }
                }
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A terminal that is gone cannot be restored.
        let _ = write(LEAVE);
        if let Some(mode) = &self.saved {
            stty(&[mode.trim()]);
        }
    }
}

/// Runs `stty` on standard input, and returns its output if it succeeds.
fn stty(args: &[&str]) -> Option<String> {
    let output = Command::new("stty").args(args).stdin(Stdio::inherit()).output().ok()?;
    String::from_utf8(output.stdout).ok().filter(|_| output.status.success())
}

fn write(text: &str) -> Result {
    let mut to = io::stdout().lock();
    let written = to.write_all(text.as_bytes()).and_then(|()| to.flush());
    written.map_err(|e| Fail::io("write to the terminal", &e))
}
