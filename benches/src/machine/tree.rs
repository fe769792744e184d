//! CPU time and memory of a process together with all its descendants, from /proc.

use super::usage::{TICKS_PER_S, status_bytes};
use std::{fs, io};

/// A process and its descendants at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Tree(Vec<Member>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member {
    pid: u32,
    parent: u32,
    /// User and system time of all its threads, and of the children that it has waited for.
    ticks: u64,
}

impl Member {
    /// Parses a `stat` line. The name is in parentheses and may contain more of them.
    fn parse(line: &str) -> Option<Self> {
        let fields = Vec::from_iter(line.rsplit_once(')')?.1.split_ascii_whitespace());
        // utime, stime, cutime and cstime.
        let times = fields.get(11..15)?.iter().map(|ticks| ticks.parse::<u64>().ok());
        Some(Self {
            pid: line.split_once(' ')?.0.parse().ok()?,
            parent: fields[1].parse().ok()?,
            ticks: times.sum::<Option<u64>>()?,
        })
    }
}

impl Tree {
    /// Samples the process `root` and its descendants.
    ///
    /// # Errors
    /// If /proc cannot be read or `root` does not exist.
    pub(crate) fn sample(root: u32) -> io::Result<Self> {
        // Skips entries that are not processes, and processes that have exited since the listing.
        let member = |entry: fs::DirEntry| {
            let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
            Member::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
        };
        let all = Vec::from_iter(fs::read_dir("/proc")?.flatten().filter_map(member));
        Self::select(root, all).ok_or_else(|| io::Error::other(format!("no process {root}")))
    }

    fn select(root: u32, mut all: Vec<Member>) -> Option<Self> {
        let mut members = vec![all.swap_remove(all.iter().position(|one| one.pid == root)?)];
        let mut visited = 0;
        while let Some(&Member { pid, .. }) = members.get(visited) {
            members.extend(all.extract_if(.., |one| one.parent == pid));
            visited += 1;
        }
        Some(Self(members))
    }

    /// Returns the ids of the processes.
    #[must_use]
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|member| member.pid).collect()
    }

    /// Returns the CPU time in seconds, including that of descendants that have exited.
    #[must_use]
    pub(crate) fn cpu_s(&self) -> f64 {
        self.0.iter().map(|member| member.ticks).sum::<u64>() as f64 / TICKS_PER_S
    }

    /// Reads the proportional set size (PSS): resident memory, with shared pages counted once.
    ///
    /// # Errors
    /// If the memory of the root process cannot be read. Descendants may have exited.
    pub(crate) fn resident_bytes(&self) -> io::Result<u64> {
        let pss = |member: &Member| {
            let rollup = fs::read_to_string(format!("/proc/{}/smaps_rollup", member.pid))?;
            io::Result::Ok(status_bytes(&rollup, "Pss"))
        };
        Ok(pss(&self.0[0])? + self.0[1..].iter().flat_map(pss).sum::<u64>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_includes_children_that_have_exited() {
        let line = "42 (a (strange) name) S 7 2 3 4 5 6 7 8 9 10 250 130 15 5 20 0 3 0 100";
        assert_eq!(Member::parse(line), Some(Member { pid: 42, parent: 7, ticks: 400 }));
        assert_eq!(Member::parse("1 (x) S"), None);
    }

    #[test]
    fn tree_has_all_descendants_and_no_other_process() {
        let all = [(9, 5), (1, 0), (3, 1), (4, 1), (5, 3)];
        let all = Vec::from_iter(all.map(|(pid, parent)| Member { pid, parent, ticks: 100 }));
        let tree = Tree::select(3, all.clone()).expect("the root exists");
        assert_eq!((tree.pids(), tree.cpu_s()), (vec![3, 5, 9], 3.0));
        assert!(Tree::select(2, all).is_none());
    }
}
