use super::*;

#[test]
fn scratch_directory_must_be_empty_and_is_removed_unless_kept() {
    let outer = tempfile::tempdir().expect("a directory");
    let path = outer.path().join("x");
    drop(Scratch::new(Some(&path), "test", false).expect("made"));
    assert!(!path.exists());
    let mut kept = Scratch::new(Some(&path), "test", false).expect("made");
    kept.keep();
    fs::write(path.join("file"), "x").expect("written");
    drop(kept);
    assert!(path.exists());
    Scratch::new(Some(&path), "test", false).expect_err("there is something in it");
}

#[tokio::test]
async fn exit_during_startup_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec =
        NodeSpec::new(Some(Path::new("/bin/false")), dir.path(), Some("1")).expect("one port");
    let error = spec.start().await.expect_err("it ends at once");
    assert!(error.to_string().contains("the process exited"), "{error:#}");
}
