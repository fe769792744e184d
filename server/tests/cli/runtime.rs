//! Selection of the runtime backend.

use super::command::millpond;
use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};

#[test]
fn runtime_comes_from_the_option_the_environment_or_the_file() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for (option, variable, file, expected) in [
        (None, None, "", "io-uring"),
        (None, None, "runtime = 'glommio'", "glommio"),
        (None, Some("glommio"), "runtime = 'io-uring'", "glommio"),
        (Some("--runtime=io-uring"), Some("glommio"), "", "io-uring"),
    ] {
        let settings = format!("listen = '127.0.0.1:0'\nhttp = 'off'\ncores = 1\n{file}");
        fs::write(dir.path().join("settings"), settings).expect("written");
        let mut server =
            millpond(&["serve", "--json", "--no-pin", "--log=warn", "--config=settings"])
                .args(option)
                .env_remove("MILLPOND_RUNTIME")
                .envs(variable.map(|value| ("MILLPOND_RUNTIME", value)))
                .current_dir(dir.path())
                .stdout(Stdio::piped())
                .spawn()
                .expect("it starts");
        let mut ready = String::new();
        BufReader::new(server.stdout.take().expect("piped")).read_line(&mut ready).expect("text");
        // Only glommio needs the watchdog thread.
        let has_watchdog = fs::read_dir(format!("/proc/{}/task", server.id()))
            .expect("its threads")
            .flatten()
            .any(|task| fs::read(task.path().join("comm")).is_ok_and(|name| name == b"pulse\n"));
        millpond_runtime::sys::terminate(server.id()).expect("signalled");
        assert!(server.wait().expect("it ends").success(), "{expected}");
        assert!(ready.contains(&format!(r#""runtime":"{expected}""#)), "{ready}");
        assert_eq!(has_watchdog, expected == "glommio");
    }
}
