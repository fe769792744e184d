crate::backend_tests::tests_of!(super::RingRt);

#[test]
fn background_gets_its_part_of_a_busy_core() {
    crate::backend_tests::background_gets_its_part_of_a_busy_core::<super::RingRt>();
}

#[test]
fn priority_task_runs_first_and_yields_to_others() {
    crate::backend_tests::priority_task_runs_first_and_yields_to_others::<super::RingRt>();
}

#[test]
fn long_turns_do_not_delay_timers() {
    crate::backend_tests::long_turns_do_not_delay_timers::<super::RingRt>();
}

/// A panic in the executor's own loop drops the ring while the kernel may still write into the
/// memory of a read.
#[test]
fn dropped_ring_leaks_the_memory_of_reads_under_way() {
    use super::{executor::Executor, memory::Memory};
    use crate::IoBuf;
    use std::{any::Any, os::fd::AsRawFd, os::unix::fs::OpenOptionsExt, rc::Rc, time::Duration};
    const LEN: usize = 4 << 20;
    let dir = tempfile::tempdir().expect("a scratch directory");
    let path = dir.path().join("file");
    std::fs::write(&path, vec![0xAA_u8; LEN]).expect("write");
    std::fs::File::open(&path).expect("open").sync_all().expect("sync");
    for round in 0..20 {
        let file = Rc::new(
            std::fs::OpenOptions::new()
                .read(true)
                .custom_flags(libc::O_DIRECT)
                .open(&path)
                .expect("open"),
        );
        let executor = Executor::new(Duration::ZERO).expect("a ring");
        let local = Rc::clone(executor.local());
        let read = local.read(
            (file.as_raw_fd(), Rc::clone(&file) as Rc<dyn Any>),
            0,
            Memory::new(LEN),
            0,
            LEN,
        );
        local.driver.borrow_mut().enter(false, &mut Vec::new()).expect("the read is submitted");
        drop(read);
        drop((local, executor));
        // The allocator gives freed memory of this size to the next caller that asks for it.
        let mut other = Memory::new(LEN);
        other.put(&vec![0x55; LEN]);
        std::thread::sleep(Duration::from_millis(10));
        assert!(
            other.iter().all(|byte| *byte == 0x55),
            "round {round}: the kernel wrote into memory that belongs to another owner"
        );
    }
}
