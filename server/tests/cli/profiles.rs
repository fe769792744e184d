//! `millpond profile` and `--profile`.

use crate::harness::{
    Node,
    command::{CommandOutput, millpond},
};
use std::{fs, os::unix::fs::PermissionsExt};

#[test]
fn options_come_from_flags_then_the_environment_then_the_profile() {
    let (node, dir) = (Node::start(), tempfile::tempdir().expect("a directory"));
    let address = node.address();
    let run = |line: &str, variables: &[(&str, &str)]| {
        let mut command = millpond(&Vec::from_iter(line.split(' ')));
        command.env("XDG_CONFIG_HOME", dir.path()).envs(variables.iter().copied());
        CommandOutput::of(command.current_dir(dir.path()))
    };
    let fails_with = |line: &str, variables: &[(&str, &str)], part: &str| {
        let result = run(line, variables);
        assert!(result.code != 0 && result.err.contains(part), "{line}: {result:?}");
    };
    run(&format!("profile create local -s {address}"), &[]).ok();
    run("topic list", &[]).ok();
    let password = [("MILLPOND_PASSWORD", "secret")];
    run("profile create prod -s a:1 -u ada --login-password-file saved", &password).ok();
    fails_with("profile create prod", &[], "exists");
    let file = dir.path().join("millpond/profiles.toml");
    assert_eq!(fs::metadata(&file).expect("written").permissions().mode() & 0o777, 0o600);
    assert!(!fs::read_to_string(&file).expect("text").contains("secret"));
    let listed = run("profile list -o template={{name}}={{current}}", &[]).ok().out;
    assert_eq!(listed, "local=false\nprod=true\n");

    fails_with("topic list", &[], &dir.path().join("saved").display().to_string());
    let variable = [("MILLPOND_PASSWORD_FILE", "variable")];
    fails_with("topic list", &variable, "from variable");
    fails_with("topic list --login-password-file flag", &variable, "from flag");
    fails_with("topic list -u bob", &[], "no password given for bob");
    run("topic list", &[("MILLPOND_PROFILE", "local")]).ok();
    run("topic list --profile local", &[("MILLPOND_PROFILE", "prod")]).ok();
    fails_with("topic list --profile local", &[("MILLPOND_SERVER", "127.0.0.1:1")], "127.0.0.1:1");
    fails_with("topic list --profile other", &[], "no profile other");

    run("profile use local", &[]).ok();
    assert!(run("profile show", &[]).ok().out.contains(&address));
    run("profile delete local", &[]).ok();
    fails_with("profile show", &[], "no current profile");

    // Commands that name a server, or need none, do not read the file.
    fs::write(&file, "[").expect("written");
    fails_with("topic list", &[], "profiles.toml");
    run(&format!("topic list -s {address}"), &[]).ok();
    run("topic settings", &[]).ok();
}
