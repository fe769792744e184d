//! The `millpond-bench` program: see [`millpond_bench::cli`].

use std::process::ExitCode;

fn main() -> ExitCode {
    millpond_bench::cli::main()
}
