//! Reads passwords from a file, standard input, or a terminal with echo disabled.

use crate::fail::{Fail, Result};
use millpond_metadata::security::PASSWORD_BYTES_MAX;
use std::{
    fs::File,
    io::{self, BufRead, BufReader, IsTerminal},
    path::Path,
    process::{Command, Stdio},
};

/// Reads a password from the first line of `file` or of standard input. On a terminal, prompts and
/// disables echo.
pub(crate) fn read(file: Option<&Path>, option: &str, prompt: &str) -> Result<Vec<u8>> {
    let line = match file.filter(|path| *path != Path::new("-")) {
        Some(path) => {
            let doing = || format!("read the password from {}", path.display());
            let file = File::open(path).map_err(|e| Fail::io(doing(), &e))?;
            first_line(BufReader::new(file)).map_err(|e| Fail::io(doing(), &e))?
        }
        None => {
            let _no_echo = io::stdin().is_terminal().then(|| NoEcho::begin(prompt));
            first_line(io::stdin().lock())
                .map_err(|e| Fail::io("read the password from standard input", &e))?
        }
    };
    if line.is_empty() || line.len() > PASSWORD_BYTES_MAX {
        let message = format!(
            "invalid password of {} bytes: the length must be 1 to {PASSWORD_BYTES_MAX}",
            line.len()
        );
        return Err(Fail::new(
            message,
            format!("write it into the first line of {option}, or of standard input"),
        ));
    }
    Ok(line)
}

/// Reads one line without its terminator. Reads only enough of an overlong line to detect it.
fn first_line(from: impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    from.take(PASSWORD_BYTES_MAX as u64 + 2).read_until(b'\n', &mut line)?;
    if line.last() == Some(&b'\n') {
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
    }
    Ok(line)
}

/// Disables terminal echo until dropped.
struct NoEcho;

impl NoEcho {
    fn begin(prompt: &str) -> Self {
        eprint!("{prompt}");
        Self::stty("-echo");
        Self
    }

    /// Runs `stty`, ignoring failures. Without it the password is echoed but still accepted.
    fn stty(arg: &str) {
        let _ =
            Command::new("stty").arg(arg).stdin(Stdio::inherit()).stderr(Stdio::null()).status();
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        Self::stty("echo");
        eprintln!();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line() {
        for (text, line) in
            [("a b\nc", "a b"), ("a\r\n", "a"), ("a", "a"), ("", ""), ("\nx", ""), (" a \n", " a ")]
        {
            assert_eq!(
                first_line(text.as_bytes()).expect("memory can be read"),
                line.as_bytes(),
                "{text:?}"
            );
        }
        let long = "x".repeat(5_000);
        assert!(
            first_line(long.as_bytes()).expect("memory can be read").len() > PASSWORD_BYTES_MAX
        );
    }
}
