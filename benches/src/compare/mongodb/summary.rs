//! The results of the comparison with MongoDB, as JSON and as a Markdown page.

use crate::{
    args::MongodbArgs,
    machine::facts::Facts,
    server::Placement,
    units::{show_bytes, show_count, show_ns, show_number},
};
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// Share of a CPU above which the client counts as the limit of a rate.
const CLIENT_BUSY: f64 = 0.8;

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) facts: Facts,
    pub(super) placement: Placement,
    pub(super) inputs: Inputs,
    #[serde(flatten)]
    pub(super) measured: Measured,
}

/// The real data that was available.
#[derive(Debug, Serialize)]
pub(super) struct Inputs {
    /// Number of different flights. They are repeated if more are needed.
    pub(super) flights: usize,
    /// Whether the movies are real. Otherwise they are generated.
    pub(super) has_movies: bool,
}

/// The output of the Python program.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Measured {
    /// Version of the driver.
    pymongo: String,
    /// Names and versions, in the order of a row's cells: Millpond first, MongoDB last.
    systems: Vec<String>,
    tables: Vec<Table>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Table {
    nodes: usize,
    large: Option<Large>,
    rows: Vec<Row>,
}

/// The conditions of a run with more data than memory.
#[derive(Debug, Deserialize, Serialize)]
struct Large {
    data_bytes: u64,
    /// Whether a cgroup limited each node together with its page cache.
    is_limited: bool,
}

#[derive(Debug, Deserialize, Serialize)]
struct Row {
    work: String,
    /// `None` for a system on which the work failed.
    cells: Vec<Option<Cell>>,
    /// Why the work failed, or how the results differ.
    error: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Cell {
    /// CPU time of all nodes for one operation.
    cpu_s: f64,
    /// Operations per second.
    per_s: f64,
    /// The client's use of one CPU, from 0 to 1.
    client_share: f64,
    /// MongoDB's `internalQueryFrameworkControl`, if it was not the default.
    engine: Option<String>,
}

impl Summary {
    /// Fails if any work has failed or has returned different results.
    pub(super) fn check(&self) -> Result<()> {
        let rows = self.measured.tables.iter().flat_map(|table| &table.rows);
        let errors = rows.filter_map(|row| Some(format!("{}: {}", row.work, row.error.as_ref()?)));
        let errors = Vec::from_iter(errors);
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        Ok(())
    }

    pub(super) fn markdown(&self, args: &MongodbArgs) -> String {
        let mut parts = vec![
            "# Millpond beside MongoDB".to_owned(),
            "CPU is the time of all nodes for one operation. A ratio is MongoDB's CPU time divided \
             by Millpond's,\nand is bold where Millpond loses. A rate with † was limited by the \
             client. `make bench-mongodb`\nwrites this page."
                .to_owned(),
        ];
        for table in &self.measured.tables {
            parts.extend([table.heading(args), table.markdown(&self.measured.systems)]);
        }
        parts.push(self.conditions(args));
        parts.join("\n\n") + "\n"
    }

    fn conditions(&self, args: &MongodbArgs) -> String {
        let Facts { cpu, cpus, kernel, memory_bytes, .. } = &self.facts;
        let Placement { server, client } = &self.placement;
        format!(
            "## Conditions\n\n\
             - {}, through PyMongo {} with `w: \"majority\"` and `j: true`.\n\
             - Scale {}. The source has {} flights, and the movies are {}.\n\
             - Millpond runs with `--idle-poll 0s`. MongoDB runs each query on the better of its \
             two engines.\n\
             - All nodes share the CPUs {server:?} and one disk. The client has the CPUs {:?}.\n\
             - {cpus} CPUs ({cpu}), {} of memory, Linux {kernel}, {}.",
            self.measured.systems.join(", "),
            self.measured.pymongo,
            args.scale,
            show_count(self.inputs.flights as f64),
            if self.inputs.has_movies { "real" } else { "generated" },
            if client.is_empty() { server } else { client },
            show_bytes(*memory_bytes),
            self.facts.file_system.as_deref().unwrap_or("unknown file system"),
        )
    }
}

impl Table {
    fn heading(&self, args: &MongodbArgs) -> String {
        let nodes = if self.nodes == 1 { "1 node".into() } else { format!("{} nodes", self.nodes) };
        let Some(large) = &self.large else {
            let memory = show_bytes(args.server_memory);
            return format!("## {nodes}\n\nMillpond's memory and MongoDB's cache are {memory}.");
        };
        let (data, limit) = (show_bytes(large.data_bytes), show_bytes(args.memory_limit));
        let memory = if large.is_limited {
            format!("A cgroup limits each node to {limit}, including its page cache.")
        } else {
            format!(
                "**The limit of {limit} is not enforced**: no cgroup could be created. MongoDB can \
                 use all of the\nmachine's page cache, while Millpond uses none."
            )
        };
        format!("## {nodes}, {data} of data\n\n{memory}")
    }

    /// Returns the table, padded so that it can also be read in a terminal.
    fn markdown(&self, systems: &[String]) -> String {
        let names = || systems.iter().filter_map(|system| system.split(' ').next());
        let mut head = vec!["work".to_owned()];
        head.extend(names().map(|name| format!("{name} CPU")));
        head.push("ratio".to_owned());
        head.extend(names().map(|name| format!("{name} ops/s")));
        let mut lines = vec![head];
        lines.extend(self.rows.iter().map(Row::texts));
        let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max();
        let widths = Vec::from_iter((0..lines[0].len()).filter_map(width));
        let mut rule = Vec::from_iter(widths.iter().map(|width| "-".repeat(width - 1) + ":"));
        rule[0] = "-".repeat(widths[0]);
        lines.insert(1, rule);
        let pad = |(column, text): (usize, &String)| match (column, widths[column]) {
            (0, width) => format!("{text:<width$}"),
            (_, width) => format!("{text:>width$}"),
        };
        let line = |texts: &Vec<String>| {
            format!("| {} |", Vec::from_iter(texts.iter().enumerate().map(pad)).join(" | "))
        };
        Vec::from_iter(lines.iter().map(line)).join("\n")
    }
}

impl Row {
    fn texts(&self) -> Vec<String> {
        let each = |show: fn(&Cell) -> String| {
            self.cells.iter().map(move |cell| cell.as_ref().map_or_else(|| "failed".into(), show))
        };
        // Two `$` in a line would start a formula on GitHub.
        let mut texts = vec![self.work.replace('$', "\\$")];
        texts.extend(each(|cell| show_ns(cell.cpu_s * 1e9)));
        texts.push(match (&self.error, self.cells.as_slice()) {
            (None, [Some(ours), .., Some(theirs)]) => {
                let bold = if ours.cpu_s > theirs.cpu_s { "**" } else { "" };
                format!("{bold}{}{bold}", show_number(theirs.cpu_s / ours.cpu_s))
            }
            _ => "**error**".to_owned(),
        });
        texts.extend(each(|cell| {
            let show = if cell.per_s < 100.0 { show_number } else { show_count };
            let mark = if cell.client_share > CLIENT_BUSY { "† " } else { "" };
            format!("{mark}{}", show(cell.per_s))
        }));
        texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_errors_and_busy_clients_are_marked() {
        let cell =
            |cpu_s, client_share| Some(Cell { cpu_s, per_s: 2000.0, client_share, engine: None });
        let cells = vec![cell(0.004, 0.9), cell(0.002, 0.1)];
        let mut row = Row { work: "read".into(), cells, error: None };
        assert!(row.texts()[3].starts_with("**0.5"), "{:?}", row.texts());
        assert_eq!(row.texts()[4..], ["† 2,000", "2,000"]);
        row.error = Some("results differ".into());
        assert_eq!(row.texts()[3], "**error**");
    }
}
