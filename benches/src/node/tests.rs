use super::*;

#[tokio::test]
async fn exit_during_startup_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec =
        NodeSpec::new(Some(Path::new("/bin/false")), dir.path(), Some("1")).expect("one port");
    let error = spec.start().await.expect_err("it ends at once");
    assert!(error.to_string().contains("the process exited"), "{error:#}");
}
