//! Safe wrappers for system calls that our dependencies do not cover: resource limits, CPU
//! affinity, NUMA policy and clock synchronisation status.
#![expect(unsafe_code, reason = "these system calls have no safe API in our dependencies")]

use std::{
    ffi::CString,
    io,
    mem::MaybeUninit,
    os::{
        fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    ptr,
};

/// Most CPUs that an affinity mask is read for.
const CPUS_MAX: usize = 8192;
/// Most NUMA nodes that a thread can be bound to: the kernel's own bound.
const NODES_MAX: usize = 1024;
const WORD_BITS: usize = u64::BITS as usize;

/// A soft limit and the hard one above it, in the unit of the limit; `u64::MAX` is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The limit in effect.
    pub soft: u64,
    /// How far this process may raise it.
    pub hard: u64,
}

/// How much memory may be locked, in bytes.
#[must_use]
pub fn memlock() -> Limit {
    limit(libc::RLIMIT_MEMLOCK)
}

/// How many files and sockets may be open.
#[must_use]
pub fn open_files() -> Limit {
    limit(libc::RLIMIT_NOFILE)
}

/// Sends SIGTERM to a child process, which must not have been reaped.
pub fn terminate(pid: u32) -> io::Result<()> {
    // Zero and negative numbers would address process groups.
    let pid = libc::pid_t::try_from(pid)
        .ok()
        .filter(|pid| *pid > 0)
        .ok_or(io::ErrorKind::InvalidInput)?;
    // SAFETY: takes no pointers.
    let done = unsafe { libc::kill(pid, libc::SIGTERM) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets the umask so that new files and directories are accessible only to their owner.
pub fn create_private_files() {
    // SAFETY: takes no pointers and cannot fail.
    unsafe { libc::umask(0o077) };
}

/// Raises the open file limit to the hard limit and returns the new value. The usual 1024 would
/// limit the number of connections.
pub fn raise_open_files() -> io::Result<u64> {
    let Limit { soft, hard } = open_files();
    if soft >= hard {
        return Ok(soft);
    }
    let wanted = libc::rlimit { rlim_cur: hard, rlim_max: hard };
    // SAFETY: `wanted` is a whole rlimit that the call only reads.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const wanted) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(open_files().soft)
}

fn limit(resource: libc::__rlimit_resource_t) -> Limit {
    let mut found = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `found` is valid for writes. Both resources exist on every Linux, so the call cannot
    // fail.
    unsafe { libc::getrlimit(resource, &raw mut found) };
    Limit { soft: found.rlim_cur, hard: found.rlim_max }
}

/// The CPUs that the calling thread may run on, ascending: what a cgroup, `taskset` or a container
/// left of the machine's.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    let mut mask = [0_u64; CPUS_MAX / WORD_BITS];
    // SAFETY: the mask has the size passed, and any bit pattern is valid.
    let failed =
        unsafe { libc::sched_getaffinity(0, size_of_val(&mask), mask.as_mut_ptr().cast()) };
    if failed != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((0..CPUS_MAX).filter(|cpu| mask[cpu / WORD_BITS] & (1 << (cpu % WORD_BITS)) != 0).collect())
}

/// Lets the calling thread run on `cpus` only.
pub fn run_on(cpus: &[usize]) -> io::Result<()> {
    let mut mask = [0_u64; CPUS_MAX / WORD_BITS];
    for cpu in cpus {
        let Some(word) = mask.get_mut(cpu / WORD_BITS) else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("CPU {cpu} is beyond the {CPUS_MAX} that are supported"),
            ));
        };
        *word |= 1 << (cpu % WORD_BITS);
    }
    // SAFETY: the mask is as long as announced, and the call only reads it.
    if unsafe { libc::sched_setaffinity(0, size_of_val(&mask), mask.as_ptr().cast()) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Sets `SCHED_BATCH` on the calling thread, so that it does not preempt others when it wakes up.
pub fn set_sched_batch() -> io::Result<()> {
    let param = libc::sched_param { sched_priority: 0 };
    // SAFETY: 0 is the calling thread, and the call only reads the parameter.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const param) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Configures the allocator to retain freed memory, which avoids faulting it in again. The server
/// allocates buffers constantly, and its budgets already bound them. Returns false if the allocator
/// does not support this.
pub fn keep_freed_memory() -> bool {
    #[cfg(target_env = "gnu")]
    {
        /// The mmap threshold in bytes: the largest value that glibc accepts.
        const MAPPED_FROM: libc::c_int = 32 << 20;
        /// Arena growth step in bytes: the size of one per-thread heap. With less, glibc releases
        /// empty heaps.
        const GROW_BY: libc::c_int = 64 << 20;
        let advice = [
            (libc::M_MMAP_THRESHOLD, MAPPED_FROM),
            (libc::M_TRIM_THRESHOLD, libc::c_int::MAX),
            (libc::M_TOP_PAD, GROW_BY),
        ];
        // SAFETY: takes two numbers, and locks the allocator itself.
        advice.iter().filter(|(what, bytes)| unsafe { libc::mallopt(*what, *bytes) } == 1).count()
            == advice.len()
    }
    #[cfg(not(target_env = "gnu"))]
    {
        false
    }
}

/// Returns the allocator's free pages to the system. Other threads may wait for it meanwhile.
pub fn release_freed_memory() {
    // SAFETY: takes a number, and locks the allocator itself.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Memory that the calling thread touches first comes from NUMA node `node`, or from another once
/// that one is full.
pub fn prefer_node(node: usize) -> io::Result<()> {
    // The kernel reads words of its own size: 64 bits, on all that we run on.
    const _: () = assert!(libc::c_ulong::BITS == u64::BITS);
    let mut mask = [0_u64; NODES_MAX / WORD_BITS];
    let Some(word) = mask.get_mut(node / WORD_BITS) else {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("NUMA node {node} is beyond the {NODES_MAX} that are supported"),
        ));
    };
    *word |= 1 << (node % WORD_BITS);
    // SAFETY: the mask has the size passed (the kernel reads `maxnode - 1` bits), and the call only
    // reads it.
    let failed = unsafe {
        libc::syscall(libc::SYS_set_mempolicy, libc::MPOL_PREFERRED, mask.as_ptr(), NODES_MAX + 1)
    };
    if failed == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Free and total bytes of the file system of `path`.
pub fn space(path: &Path) -> io::Result<crate::Space> {
    let name = CString::new(path.as_os_str().as_bytes())?;
    let mut stat = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: `name` is a C string and `stat` is valid for writes.
    if unsafe { libc::statvfs(name.as_ptr(), stat.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: statvfs succeeded and filled it.
    let stat = unsafe { stat.assume_init() };
    let usable = stat.f_blocks.saturating_sub(stat.f_bfree) + stat.f_bavail;
    Ok(crate::Space { free: stat.f_bavail * stat.f_frsize, total: usable * stat.f_frsize })
}

/// Creates an eventfd.
pub fn eventfd() -> io::Result<OwnedFd> {
    // SAFETY: takes two numbers; what it returns is a new descriptor, or -1.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is open and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Reserves the disk space of a file's first `len` bytes, and extends the file to that length.
pub(crate) fn allocate(file: BorrowedFd<'_>, len: u64) -> io::Result<()> {
    let len = libc::off_t::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: takes no pointers, and `file` keeps the descriptor open.
    let done = unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, len) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Closes a file and returns any error, which dropping would ignore.
pub fn close(file: OwnedFd) -> io::Result<()> {
    // SAFETY: `into_raw_fd` transfers exclusive ownership of the descriptor.
    if unsafe { libc::close(file.into_raw_fd()) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Ends the process at once: no destructors, no exit handlers, nothing that could wait for another
/// thread.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: takes a number and does not return.
    unsafe { libc::_exit(code) }
}

/// Synchronisation status of the wall clock, from adjtimex(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockState {
    /// Whether a time daemon synchronises the clock.
    pub synchronised: bool,
    /// Maximum error reported by the daemon, in µs.
    pub error_us_max: u64,
}

/// Returns the synchronisation status of the wall clock.
pub fn clock_state() -> io::Result<ClockState> {
    // SAFETY: an all-zero timex is valid and makes the call read-only.
    let mut timex: libc::timex = unsafe { MaybeUninit::zeroed().assume_init() };
    // SAFETY: `timex` is valid for writes.
    let state = unsafe { libc::adjtimex(&raw mut timex) };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    let synchronised = state != libc::TIME_ERROR && timex.status & libc::STA_UNSYNC == 0;
    Ok(ClockState { synchronised, error_us_max: u64::try_from(timex.maxerror).unwrap_or(u64::MAX) })
}

#[cfg(test)]
mod tests;

/// Handle for interrupting a thread's blocking system call.
#[derive(Clone, Copy, Debug)]
pub struct Sleeper(libc::pid_t);

impl Sleeper {
    /// The calling thread. From now on SIGURG interrupts system calls of this process, and does
    /// nothing else.
    pub fn here() -> io::Result<Self> {
        extern "C" fn nothing(_: libc::c_int) {}
        // SAFETY: an all-zero sigaction is valid: no flags (so no `SA_RESTART`) and no blocked
        // signals.
        let mut action: libc::sigaction = unsafe { MaybeUninit::zeroed().assume_init() };
        action.sa_sigaction = nothing as extern "C" fn(libc::c_int) as usize;
        // SAFETY: the handler touches nothing, so it may run at any moment; the old action is not
        // asked for.
        if unsafe { libc::sigaction(libc::SIGURG, &raw const action, ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the call cannot fail.
        Ok(Self(unsafe { libc::gettid() }))
    }

    /// Makes the thread's current blocking system call fail with EINTR.
    pub fn interrupt(self) {
        // SAFETY: a signal to a thread of this process, whose handler does nothing; a thread that
        // has ended is an error, no harm.
        let _ = unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.0, libc::SIGURG) };
    }
}
