//! Selection of the runtime backend.

use crate::harness::{command::millpond, server::Server};
use std::fs;

#[test]
fn runtime_comes_from_the_option_the_environment_or_the_file() {
    for (option, variable, file, expected) in [
        (None, None, "", "io-uring"),
        (None, None, "runtime = 'glommio'", "glommio"),
        (None, Some("glommio"), "runtime = 'io-uring'", "glommio"),
        (Some("--runtime=io-uring"), Some("glommio"), "", "io-uring"),
    ] {
        let settings = format!("listen = '127.0.0.1:0'\nhttp = 'off'\ncores = 1\n{file}");
        let mut server = Server::new();
        fs::write(server.dir().join("settings"), settings).expect("written");
        let mut command =
            millpond(&["serve", "--json", "--no-pin", "--log=warn", "--config=settings"]);
        command.args(option).env_remove("MILLPOND_RUNTIME").current_dir(server.dir());
        server.spawn(command.envs(variable.map(|value| ("MILLPOND_RUNTIME", value))));
        server.wait_for_log(r#""runtime":"#);
        // Only glommio needs the watchdog thread.
        let has_watchdog = fs::read_dir(format!("/proc/{}/task", server.pid()))
            .expect("its threads")
            .flatten()
            .any(|task| fs::read(task.path().join("comm")).is_ok_and(|name| name == b"pulse\n"));
        server.stop();
        assert!(server.log().contains(&format!(r#""runtime":"{expected}""#)));
        assert_eq!(has_watchdog, expected == "glommio");
    }
}
