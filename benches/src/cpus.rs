//! CPU lists, as command lines write them.

use anyhow::{Context, Result, bail, ensure};

/// Parses `all`, a CPU list such as `0,2-5`, or a count that selects the first CPUs of `allowed`.
pub(crate) fn cpus(text: &str, allowed: &[usize]) -> Result<Vec<usize>> {
    if text == "all" {
        return Ok(allowed.to_vec());
    }
    if let Ok(count) = text.parse::<usize>() {
        ensure!(
            (1..=allowed.len()).contains(&count),
            "{count} cores requested, but only {} are available",
            allowed.len()
        );
        return Ok(allowed[..count].to_vec());
    }
    cpu_list(text, allowed)
}

/// Parses a CPU list such as `0,2-5`. A single number is a CPU id, not a count.
pub(crate) fn cpu_list(text: &str, allowed: &[usize]) -> Result<Vec<usize>> {
    let bad = || format!("invalid CPU list `{text}`; try 0, or 0,2-5");
    let mut out = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) =
            (first.parse::<usize>().with_context(bad)?, last.parse::<usize>().with_context(bad)?);
        ensure!(first <= last && last < 4096, bad());
        out.extend(first..=last);
    }
    match out.iter().find(|cpu| !allowed.contains(cpu)) {
        None => Ok(out),
        Some(cpu) => bail!("CPU {cpu} is not available; allowed CPUs: {allowed:?}"),
    }
}

/// Formats `cpus` for `millpond serve --cores`, as ranges: a single number would be a count.
pub(crate) fn as_cores(cpus: &[usize]) -> String {
    cpus.iter().map(|cpu| format!("{cpu}-{cpu}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_number_is_a_count_for_cpus_and_an_id_for_cpu_list() {
        let allowed = [0, 2, 3];
        assert_eq!(cpus("2", &allowed).expect("a count"), [0, 2]);
        assert_eq!(cpus("2-3", &allowed).expect("a list"), [2, 3]);
        assert_eq!(cpu_list("0", &allowed).expect("one"), [0]);
        assert_eq!(cpu_list("0,2-3", &allowed).expect("some"), [0, 2, 3]);
        for bad in ["1", "", "0-1", "all", "3-2", "x", "9999999"] {
            assert!(cpu_list(bad, &allowed).is_err(), "{bad}");
        }
    }
}
