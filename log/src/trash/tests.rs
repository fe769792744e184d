use super::*;
use millpond_runtime::{IoBuf, NodeId, Runtime, sim::Sim};

const NODE: NodeId = NodeId(1);

async fn make(rt: &Runtime, path: &Path, len: usize) {
    rt.create_dir_all(path.parent().expect("not the root")).await.expect("create the directory");
    let file = rt.open(path, Open::Create).await.expect("create");
    let mut bytes = file.buf(len);
    bytes.put_zeros(len);
    file.write_at(0, bytes).await.expect("write");
}

fn on_sim<T: 'static, F: Future<Output = T> + 'static>(task: impl FnOnce(Runtime) -> F) -> T {
    Sim::new(1).block_on(NODE, task).expect("the simulation ends well")
}

#[test]
fn guarded_file_waits_without_blocking_others() {
    on_sim(|rt| async move {
        let trash = Trash::new(&rt, "/trash".into(), 4096);
        let (one, other) = (Path::new("/files/one"), Path::new("/files/other"));
        make(&rt, one, 8192).await;
        make(&rt, other, 8192).await;
        let (reads, reads_too) = (trash.guard(one), trash.guard(one));
        assert!(Rc::ptr_eq(&reads, &reads_too));
        let next = || trash.next().map(|taken| taken.path);
        trash
            .take_all(Path::new("/files"), ["one", "other"].map(String::from))
            .await
            .expect("take");
        assert_eq!(rt.list(Path::new("/files")).await.expect("list"), Vec::<String>::new());
        // A guard on a new file of the same name does not protect the old one.
        make(&rt, one, 4096).await;
        let later = trash.guard(one);
        assert!(!Rc::ptr_eq(&reads, &later));
        assert_eq!((next(), next(), trash.len()), (Some("/trash/1".into()), None, 1));
        drop(reads);
        assert_eq!(next(), None, "another guard is still held");
        drop(reads_too);
        assert_eq!((next(), trash.len()), (Some("/trash/0".into()), 0));
        assert!(Rc::ptr_eq(&later, &trash.guard(one)), "and the new one is known");
        drop(later);
        assert!(trash.guards.by_path.borrow().is_empty(), "dropped guards are unregistered");
    });
}

#[test]
fn startup_queues_existing_files_and_does_not_reuse_their_names() {
    on_sim(|rt| async move {
        for name in ["0", "7", "notes"] {
            make(&rt, &Path::new("/trash").join(name), 4096).await;
        }
        make(&rt, Path::new("/files/one"), 4096).await;
        let trash = Trash::open(&rt, "/trash".into(), 4096).await.expect("open");
        assert_eq!(trash.len(), 2, "unknown files are ignored");
        let taken = trash.take(Path::new("/files/one")).await.expect("take");
        assert_eq!(trash.len(), 2, "not queued before the rename is durable");
        trash.enqueue(taken);
        assert_eq!(trash.len(), 3);
        assert_eq!(rt.list(Path::new("/trash")).await.expect("list"), ["0", "7", "8", "notes"]);
        assert!(trash.take(Path::new("/files/missing")).await.is_err());
    });
}

/// A crash can leave a file with both its temporary and final names. Deleting the first leaves the
/// file intact.
#[test]
fn file_with_two_names_after_a_crash_stays_whole() {
    let mut had_two = 0;
    for seed in 0..100 {
        let sim = Sim::new(seed);
        let rename = |rt: Runtime| async move {
            let written = Path::new("/files/one.tmp");
            make(&rt, written, 8192).await;
            rt.open(written, Open::ReadWrite).await.expect("open").sync().await.expect("sync");
            for dir in ["/", "/files"] {
                rt.sync_dir(Path::new(dir)).await.expect("sync");
            }
            rt.rename(written, Path::new("/files/one")).await.expect("rename");
        };
        sim.block_on(NODE, rename).expect("it runs to its end");
        sim.crash(NODE);
        sim.restart(NODE);
        let clean = |rt: Runtime| async move {
            let dir = Path::new("/files");
            if rt.list(dir).await.expect("list") != ["one", "one.tmp"] {
                return false;
            }
            let trash = Trash::new(&rt, "/trash".into(), 4096);
            trash.take_all(dir, ["one.tmp".into()]).await.expect("take");
            let taken = trash.next().expect("the file is queued");
            assert!(trash.removed_extra_name(&taken.path).await.expect("removed"));
            let file = rt.open(&dir.join("one"), Open::Read).await.expect("open");
            assert_eq!(
                (
                    file.len().await.expect("a length"),
                    rt.list(Path::new("/trash")).await.expect("list").len()
                ),
                (8192, 0)
            );
            true
        };
        had_two += u32::from(sim.block_on(NODE, clean).expect("it runs to its end"));
    }
    assert!(had_two > 0, "no crash left both names");
}
