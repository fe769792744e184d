//! Process-level tests of the cores: idle CPU use and exit behaviour.
//!
//! Tests re-execute this binary as a child, selected by an environment variable, so that other
//! tests are neither measured nor terminated with them.
#![expect(clippy::disallowed_methods, reason = "real processes, in real time")]

use millpond_runtime::{
    Open, Rt, SchedulingClass,
    cores::{Cores, CoresConfig, EXIT_HALTED},
    placement::Placement,
    ring::RingRt,
    topology::Topology,
};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::{Duration, Instant},
};

/// Environment variable with the child's role.
const PART: &str = "MILLPOND_TEST_PART";
/// Environment variable with the child's scratch directory.
const DIR: &str = "MILLPOND_TEST_DIR";

/// Runs `test` in a child process with the role `part`.
fn child(test: &str, part: &str) -> Output {
    let dir = tempfile::tempdir().expect("a scratch directory");
    let program = env::current_exe().expect("this program");
    let mut command = Command::new(program);
    command
        .args([test, "--exact", "--nocapture", "--test-threads=1"])
        .env(PART, part)
        .env(DIR, dir.path());
    command.output().expect("the child was started")
}

/// Returns the role and scratch directory if this process is a child.
fn part() -> Option<(String, PathBuf)> {
    Some((env::var(PART).ok()?, env::var_os(DIR)?.into()))
}

fn config(cores: usize, pin: bool, dir: &Path) -> CoresConfig {
    let cores = cores.min(Topology::read().cpus().len());
    let cpus = Placement::plan(&Topology::read(), Some(cores), pin)
        .expect("no more than there are")
        .cpus();
    CoresConfig {
        cpus,
        pool_threads: 1,
        idle_poll: Duration::ZERO,
        seed: 1,
        data_dirs: vec![dir.to_path_buf()],
    }
}

/// Returns the CPU time of all threads of this process, and how often they have blocked.
fn usage() -> (Duration, u64) {
    let of = |entry: std::io::Result<fs::DirEntry>| {
        let thread = entry.ok()?.path();
        let schedstat = fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
        let cpu_ns = schedstat.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0);
        // A thread that ends meanwhile has done next to nothing.
        let status = fs::read_to_string(thread.join("status")).ok()?;
        let blocked = status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"))?;
        Some((Duration::from_nanos(cpu_ns), blocked.trim().parse::<u64>().ok()?))
    };
    let threads = fs::read_dir("/proc/self/task").expect("our threads").filter_map(of);
    threads.fold((Duration::ZERO, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}

/// An idle core neither polls nor wakes up periodically. Other load on the machine can delay its
/// one wake-up, but adds nothing to these counts.
#[test]
fn idle_cores_sleep_until_their_next_timer() {
    if let Some((_, dir)) = part() {
        let idle = |rt: RingRt| async move {
            let (enters, (cpu_time, blocked)) = (rt.stats().enters, usage());
            rt.sleep(Duration::from_secs(1)).await;
            let (enters, after) = (rt.stats().enters - enters, usage());
            (enters, after.0.saturating_sub(cpu_time), after.1.saturating_sub(blocked))
        };
        for outcome in Cores::start(&config(2, true, &dir), idle).expect("cores start").join() {
            let (enters, cpu_time, blocked) = outcome.expect("the core ended well");
            assert!(enters <= 5, "the core entered the kernel {enters} times");
            assert!(blocked <= 50, "the threads of the process woke up {blocked} times");
            assert!(cpu_time < Duration::from_millis(100), "a thread spun for {cpu_time:?}");
        }
        return;
    }
    let output = child("idle_cores_sleep_until_their_next_timer", "idle");
    assert!(output.status.success(), "{output:?}");
}

/// Runs a child that panics on one of its two cores, and checks that the whole process halts.
fn panicking(test: &str, part: &str) {
    let output = child(test, part);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(EXIT_HALTED), "{output:?}");
    assert!(stderr.contains("the node halts") && stderr.contains("on purpose"), "{stderr}");
}

/// The child side of [`panicking`]. The other core sleeps longer than any test runs.
fn panic_on_core_0(dir: &Path, panics: impl Fn(&RingRt) + Clone + Send + 'static) {
    let main = move |rt: RingRt| {
        let panics = panics.clone();
        async move {
            if rt.core().0 == 0 {
                panics(&rt);
            }
            rt.sleep(Duration::from_secs(3600)).await;
        }
    };
    Cores::start(&config(2, false, dir), main).expect("cores start").join();
}

#[test]
fn a_panic_in_a_task_ends_the_process() {
    if let Some((_, dir)) = part() {
        return panic_on_core_0(&dir, |rt| {
            rt.spawn("bad", SchedulingClass::Background, async { panic!("on purpose") })
        });
    }
    panicking("a_panic_in_a_task_ends_the_process", "panic");
}

#[test]
fn a_panic_in_a_core_ends_the_process() {
    if let Some((_, dir)) = part() {
        return panic_on_core_0(&dir, |_| panic!("on purpose"));
    }
    panicking("a_panic_in_a_core_ends_the_process", "panic");
}

#[test]
fn cores_are_pinned_and_the_pool_uses_spare_cpus() {
    let dir = tempfile::tempdir().expect("a scratch directory");
    let config = config(1, true, dir.path());
    let cpu = config.cpus[0].expect("pinned");
    let main = |rt: RingRt| async move {
        let here = millpond_runtime::sys::allowed_cpus().expect("the CPUs of the core");
        let beside = rt
            .offload("where", millpond_runtime::sys::allowed_cpus)
            .await
            .expect("a job")
            .expect("the CPUs of the pool");
        (here, beside)
    };
    let mut outcome = Cores::start(&config, main).expect("cores start").join();
    let (here, beside) = outcome.remove(0).expect("the core ended well");
    assert_eq!(here, [cpu]);
    let all: Vec<usize> = Topology::read().cpus().iter().map(|cpu| cpu.id).collect();
    let others: Vec<usize> = all.iter().copied().filter(|id| *id != cpu).collect();
    assert_eq!(beside, if others.is_empty() { all } else { others });
}

#[test]
fn no_core_runs_if_one_fails_to_start() {
    let dir = tempfile::tempdir().expect("a scratch directory");
    let mut config = config(1, true, dir.path());
    config.cpus.push(Some(usize::MAX / 2));
    let ran = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let noted = std::sync::Arc::clone(&ran);
    let main = move |_: RingRt| {
        noted.store(true, std::sync::atomic::Ordering::SeqCst);
        async {}
    };
    let refused = Cores::start(&config, main).err().expect("there is no such CPU");
    assert!(refused.to_string().starts_with("core 1 could not be started"), "{refused}");
    assert!(!ran.load(std::sync::atomic::Ordering::SeqCst), "the core that could be made ran");
}

/// Runs `test` in a child and passes its stderr to `with_stderr`. Returns the exit code, or `None`
/// if it hangs.
fn exit_code(test: &str, with_stderr: impl FnOnce(std::process::ChildStderr)) -> Option<i32> {
    let dir = tempfile::tempdir().expect("a scratch directory");
    let mut command = Command::new(env::current_exe().expect("this program"));
    command
        .args([test, "--exact", "--nocapture", "--test-threads=1"])
        .env(PART, "halt")
        .env(DIR, dir.path());
    let mut child =
        command.stderr(std::process::Stdio::piped()).spawn().expect("the child was started");
    with_stderr(child.stderr.take().expect("it is piped"));
    let until = Instant::now() + Duration::from_secs(60);
    while Instant::now() < until {
        if let Some(status) = child.try_wait().expect("the child is ours") {
            return status.code();
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill().expect("the child is ours");
    child.wait().expect("the child is ours");
    None
}

/// Halts core 0 with `why` while core 1 sleeps.
fn halt_core_0(dir: &Path, why: String) {
    let main = move |rt: RingRt| {
        let why = why.clone();
        async move {
            if rt.core().0 == 0 {
                rt.halt(&why);
            }
            rt.sleep(Duration::from_secs(3600)).await;
        }
    };
    Cores::start(&config(2, false, dir), main).expect("cores start").join();
}

#[test]
fn halt_ends_the_process_when_stderr_is_closed() {
    if let Some((_, dir)) = part() {
        // Waits until the parent has closed its end.
        while std::io::Write::write_all(&mut std::io::stderr(), b"still open\n").is_ok() {
            std::thread::sleep(Duration::from_millis(1));
        }
        return halt_core_0(&dir, "a failed sync".into());
    }
    assert_eq!(exit_code("halt_ends_the_process_when_stderr_is_closed", drop), Some(EXIT_HALTED));
}

#[test]
fn halt_ends_the_process_when_stderr_is_full() {
    if let Some((_, dir)) = part() {
        // More than a pipe holds.
        return halt_core_0(&dir, "a failed sync ".repeat(100_000));
    }
    let mut unread = None;
    let code =
        exit_code("halt_ends_the_process_when_stderr_is_full", |stderr| unread = Some(stderr));
    assert_eq!(code, Some(EXIT_HALTED));
    drop(unread);
}

/// Connections can use up the file descriptors of the process. Storage then waits for one instead
/// of failing.
#[test]
#[expect(clippy::disallowed_types, reason = "these files stand for connections")]
fn opening_a_file_waits_for_a_file_descriptor() {
    const NAME: &str = "opening_a_file_waits_for_a_file_descriptor";
    if let Some((_, dir)) = part() {
        let file = dir.join("file");
        let main = move |rt: RingRt| {
            let file = file.clone();
            async move {
                let mut others = Vec::new();
                while let Ok(other) = fs::File::open("/dev/null") {
                    others.push(other);
                }
                let closing = std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_millis(100));
                    drop(others);
                });
                rt.open(&file, Open::Create).await.expect("a descriptor is free again");
                closing.join().expect("the files were closed");
            }
        };
        let ended = Cores::start(&config(1, false, &dir), main).expect("cores start").join();
        assert!(ended.iter().all(Result::is_ok), "{ended:?}");
        return;
    }
    let dir = tempfile::tempdir().expect("a scratch directory");
    let mut limited = Command::new("sh");
    limited
        .args(["-c", "ulimit -n 200 && exec \"$0\" \"$@\""])
        .arg(env::current_exe().expect("this program"));
    let output = limited
        .args([NAME, "--exact", "--nocapture"])
        .env(PART, "open")
        .env(DIR, dir.path())
        .output()
        .expect("sh runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
