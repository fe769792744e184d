//! `millpond doctor`: checks whether this machine is suitable for a node and suggests fixes.

use crate::{
    fail::{Fail, Result},
    out::Out,
};
use clap::Args;
use millpond_runtime::probe::{self, Status};
use std::path::PathBuf;

/// Check whether this machine can run a node
#[derive(Args)]
#[command(after_help = "\
Checks the kernel, io_uring, limits, clock, disk and memory. A small file is
written to the data directory and removed. The exit code is 1 if a check fails.")]
pub(crate) struct Doctor {
    /// Data directory
    #[arg(
        long,
        short = 'd',
        env = "MILLPOND_DATA",
        hide_env_values = true,
        default_value = "./data",
        value_name = "DIR"
    )]
    data: PathBuf,
}

impl Doctor {
    pub(crate) fn run(self, out: &mut Out) -> Result {
        let checks = probe::doctor(&self.data);
        let failed = checks.iter().filter(|check| check.status == Status::Fail).count();
        if out.json {
            checks.iter().try_for_each(|check| out.value(check))?;
        }
        for check in checks.iter().filter(|_| !out.json).collect::<Vec<_>>() {
            let status = match check.status {
                Status::Ok => "ok  ",
                Status::Warn => "WARN",
                Status::Fail => "FAIL",
            };
            out.line(format!("{status}  {:<12}  {}", check.name, check.found))?;
            if let Some(advice) = &check.advice {
                out.line(format!("{:18}  try: {advice}", ""))?;
            }
        }
        out.flush()?;
        match failed {
            0 => Ok(()),
            1 => Err(Fail::new(
                "one check failed",
                "follow the advice above, then run `millpond doctor` again",
            )),
            n => Err(Fail::new(
                format!("{n} checks failed"),
                "follow the advice above, then run `millpond doctor` again",
            )),
        }
    }
}
