//! The choice of compactions.

use crate::{
    StoreConfig, Time,
    levels::{Levels, RunId, TableEdit},
    pick::{Job, Picker},
    table::{Handle, Table},
};
use std::{cmp::Reverse, rc::Rc};

/// Picks among tables given as (level, first and last letter, KiB), numbered from 0.
fn pick(tables: &[(u8, &str, u64)], free_kib: u64) -> String {
    let added = (0..).zip(tables).map(|(number, &(level, keys, kib))| {
        let key = |index: usize| [0, 0, 0, 0, 0, 0, keys.as_bytes()[index]].into();
        let (raw_bytes, first, last) = (kib << 10, key(0), key(1));
        let root = Handle { position: raw_bytes, len: 0 };
        let run = if level == 0 { RunId::Flush(Reverse(number)) } else { RunId::Level(level) };
        (run, Rc::new(Table { number, root, raw_bytes, first, last, ..Table::default() }))
    });
    let edit = TableEdit { added: added.collect(), ..TableEdit::default() };
    let (levels, config) = (&Levels::default().with(&edit), &StoreConfig::tiny());
    let numbers = |tables: &[Rc<Table>]| tables.iter().map(|t| t.number).collect::<Vec<_>>();
    let (free_bytes, oldest_read) = (free_kib << 10, &|_| Time::ZERO);
    match (Picker { levels, config, free_bytes, is_any_live: &|_| true, oldest_read }).pick() {
        Some(Job::Move { tables, level }) => format!("move {:?} to {level}", numbers(&tables)),
        Some(Job::Merge { runs, level }) => {
            format!("merge {:?} to {level}", numbers(&runs.concat()))
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn level_0_is_merged_as_far_as_the_output_fits() {
    let tables = [(6, "az", 8), (0, "az", 4), (0, "az", 4), (0, "az", 4), (0, "az", 4)];
    assert_eq!(pick(&tables[..4], 1000), "None");
    assert_eq!(pick(&tables, 43), "merge [4, 3, 2, 1, 0] to 6");
    assert_eq!(pick(&tables, 42), "merge [1, 0] to 6");
    assert_eq!(pick(&tables, 29), "Some(WaitForSpace)");
}

#[test]
fn ascending_keys_are_moved_without_needing_space() {
    let tables = [(6, "ab", 40), (0, "cd", 4), (0, "ef", 4), (0, "gh", 4), (0, "ij", 4)];
    assert_eq!(pick(&tables, 0), "move [1] to 5");
}

#[test]
fn table_with_the_least_overlap_is_merged_with_small_neighbours() {
    let tables = [(5, "ab", 8), (5, "mn", 8), (6, "af", 40), (6, "kp", 8), (6, "xy", 0)];
    assert_eq!(pick(&tables, 1000), "merge [1, 3, 4] to 6");
}

#[test]
fn tables_that_share_a_bound_are_merged_together() {
    let tables =
        [(5, "cd", 8), (5, "de", 8), (6, "ab", 8), (6, "bk", 8), (6, "km", 8), (6, "xy", 8)];
    assert_eq!(pick(&tables, 1000), "merge [0, 1, 2, 3, 4] to 6");
}
