use super::*;

fn sleeper() -> Process {
    let mut command = Command::new("sleep");
    command.arg("60");
    Process::spawn(command, &[]).expect("there is sleep")
}

#[tokio::test]
async fn thread_states_are_listed() {
    let threads = sleeper().threads();
    let words: Vec<&str> = threads.split(" ").collect();
    assert!(words.len() >= 2 && words[1].len() == 1 && words[1] != "?", "{threads}");
}

#[tokio::test]
async fn process_is_killed_on_drop() {
    let process = sleeper();
    let proc = format!("/proc/{}", process.pid().expect("it runs"));
    assert!(fs::exists(&proc).expect("readable"));
    drop(process);
    assert!(!fs::exists(&proc).expect("readable"));
}

#[tokio::test]
async fn process_stops_on_sigterm() {
    let status = sleeper().stop().await.expect("in time");
    assert!(!status.success(), "a signal ended it");
}

#[tokio::test]
async fn process_is_pinned_to_the_given_cpus() {
    let cpu = sys::cpus_allowed().expect("known")[0];
    let mut command = Command::new("sleep");
    command.arg("60");
    let process = Process::spawn(command, &[cpu]).expect("there is sleep");
    let status = fs::read_to_string(format!("/proc/{}/status", process.pid().expect("it runs")))
        .expect("readable");
    let allowed =
        status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).map(str::trim);
    assert_eq!(allowed, Some(cpu.to_string().as_str()));
}
