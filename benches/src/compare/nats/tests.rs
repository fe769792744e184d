use super::*;

fn parse(text: &str) -> Result<Value> {
    read_response(&mut text.as_bytes())
}

#[test]
fn response_is_found_in_server_output() {
    let ack = parse(
        "INFO {\"version\":\"2\"}\r\nPING\r\nMSG _INBOX.probe 1 \
               28\r\n{\"stream\":\"events\", \"seq\":7}\r\n",
    )
    .expect("an answer");
    assert_eq!(ack["seq"], 7);
}

#[test]
fn errors_eof_and_no_responders_fail() {
    let error = parse("MSG _INBOX.probe 1 26\r\n{\"error\":{\"err_code\":10059}}\r\n")
        .expect_err("cut off");
    assert_eq!(error.to_string(), "response is not valid JSON");
    let error = parse("MSG _INBOX.probe 1 28\r\n{\"error\":{\"err_code\":10059}}\r\n")
        .expect_err("an error");
    assert!(error.to_string().contains("10059"), "{error}");
    assert!(parse("INFO {}\r\n").is_err());
    assert!(
        parse("HMSG _INBOX.probe 1 16 16\r\nNATS/1.0 503\r\n\r\n")
            .expect_err("status 503")
            .to_string()
            .contains("no responders")
    );
    assert!(parse("-ERR 'Authorization Violation'\r\n").is_err());
}

#[test]
fn sync_policy_changes_one_setting() {
    let dir = tempfile::tempdir().expect("a directory");
    let instance = Instance::new(dir.path(), 1).expect("a port is free");
    let settings = |syncs| {
        NatsServer {
            program: "nats-server".into(),
            version: "2".into(),
            syncs,
            drivers: Vec::new(),
        }
        .settings(&instance)
    };
    assert!(settings(SyncPolicy::Always).contains("sync_interval: always"));
    assert_eq!(
        settings(SyncPolicy::Always).replace("  sync_interval: always\n", ""),
        settings(SyncPolicy::Rarely)
    );
}
