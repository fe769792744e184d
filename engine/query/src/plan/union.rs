//! Plans of several scans: one for each branch of a `$or`, or for each value of an `$in`.

use super::{
    Access, Available, INDEX_STEPS, Leg, Promise, Query, Seeks,
    scan::{Parts, Scanner},
};
use crate::{
    Result, Sort,
    filter::{Node, ranges},
};

/// The most scans that are merged. Their numbers fit into a byte.
const MERGED_MAX: usize = 200;
/// The most branches of a `$or` that are planned together with the conditions outside it.
const BRANCHES_MAX: usize = 64;

type Candidate = (Promise, Access);

/// Returns the branches of each `$or`, and the conditions beside it.
fn alternatives<'a>(conditions: &[&'a Node]) -> impl Iterator<Item = (&'a [Node], Vec<&'a Node>)> {
    /// More of them would make the work quadratic.
    const COUNT_MAX: usize = 8;
    let split = |(at, condition): (usize, &&'a Node)| match condition {
        Node::Or(branches) => {
            Some((&branches[..], [&conditions[..at], &conditions[at + 1..]].concat()))
        }
        _ => None,
    };
    conditions.iter().enumerate().filter_map(split).take(COUNT_MAX)
}

impl Query<'_> {
    /// Returns the scans for the first `$or` whose branches can each be narrowed: by themselves, and
    /// together with the other conditions.
    pub(super) fn unions(
        &self,
        conditions: &[&Node],
        indexes: &[Available],
    ) -> Result<Vec<Candidate>> {
        let (unsorted, mut all) =
            (Self { sort: None, outputs: None, distinct: None, ..*self }, Vec::new());
        for (branches, outer) in alternatives(conditions) {
            all.extend(unsorted.union(branches, &[], indexes)?);
            if !outer.is_empty() && branches.len() <= BRANCHES_MAX {
                all.extend(unsorted.union(branches, &outer, indexes)?);
            }
            if !all.is_empty() {
                break;
            }
        }
        Ok(all)
    }

    fn union(
        &self,
        branches: &[Node],
        outer: &[&Node],
        indexes: &[Available],
    ) -> Result<Option<Candidate>> {
        let mut legs = Vec::<Leg>::new();
        for branch in branches {
            let scans = self.single_scans(&[outer, &branch.conditions()].concat(), indexes)?;
            let Some((_, best)) = scans.into_iter().max_by_key(|(promise, _)| *promise) else {
                return Ok(None);
            };
            for mut leg in best.legs {
                if branches.len() > BRANCHES_MAX {
                    leg.seeks = Seeks::default();
                }
                match legs.iter_mut().find(|it| (it.index, &it.seeks) == (leg.index, &leg.seeks)) {
                    Some(alike) => alike.ranges.extend(leg.ranges),
                    None => legs.push(leg),
                }
            }
        }
        legs.sort_by_key(|leg| leg.index);
        legs.iter_mut().for_each(|leg| leg.ranges = ranges::union(std::mem::take(&mut leg.ranges)));
        let promise = Promise { bounded: 1, ..Promise::default() };
        let has_index = legs.iter().any(|leg| leg.index.is_some());
        Ok(has_index.then(|| (promise, Access { legs, repeats: true, ..Access::default() })))
    }

    /// Returns the merges of sorted scans: for the values of leading fields of an index, and for the
    /// first `$or` whose branches can each be read in order.
    pub(super) fn merges(
        &self,
        conditions: &[&Node],
        indexes: &[Available],
    ) -> Result<Vec<Candidate>> {
        let Some(sort) = self.sort.filter(|_| self.can_merge) else { return Ok(Vec::new()) };
        let mut all = self.sorted_parts(sort, conditions, indexes)?;
        all.retain(|(_, access)| access.legs.len() > 1);
        'next: for (branches, outer) in
            alternatives(conditions).filter(|(it, _)| (2..=BRANCHES_MAX).contains(&it.len()))
        {
            let mut merged: Option<Candidate> = None;
            for branch in branches {
                let mut found = self.sorted_parts(
                    sort,
                    &[outer.clone(), branch.conditions()].concat(),
                    indexes,
                )?;
                found.retain(|(_, it)| {
                    merged.as_ref().is_none_or(|(_, others)| others.can_merge_with(it))
                });
                let Some((promise, best)) = found.into_iter().max_by_key(|(promise, _)| *promise)
                else {
                    continue 'next;
                };
                merged = Some(match merged {
                    None => (promise, best),
                    Some((least, others)) => (least.min(promise), others.merged_with(best)),
                });
            }
            all.extend(merged);
            break;
        }
        Ok(all)
    }

    /// Returns for each index that can have it the narrowed scan in parts with the order of `sort`.
    fn sorted_parts(
        &self,
        sort: &Sort,
        conditions: &[&Node],
        indexes: &[Available],
    ) -> Result<Vec<Candidate>> {
        self.context.charge(INDEX_STEPS * indexes.len())?;
        let (mut all, first) = (Vec::new(), sort.fields().first().map(|(path, _)| path));
        for available in indexes.iter().filter(|it| !it.index.is_for_search()) {
            if !first.is_some_and(|path| {
                path.is_id() || available.index.fields.iter().any(|it| it.path == *path)
            }) {
                continue;
            }
            let scanner = Scanner::new(available, self.context);
            let scan = scanner.scan(conditions, 0)?;
            let (index, seeks) = (Some(available.id), scanner.seeks(&scan, None));
            let is_narrowed = scan.is_complete && (scan.bounded > 0 || !seeks.fields.is_empty());
            let parts = scanner.split(&scan, sort, MERGED_MAX)?;
            let Some(Parts { direction, fields, parts }) = parts.filter(|_| is_narrowed) else {
                continue;
            };
            let leg =
                |(prefix_bytes, ranges)| Leg { index, ranges, seeks: seeks.clone(), prefix_bytes };
            let access = Access {
                legs: parts.into_iter().map(leg).collect(),
                merge: fields,
                direction,
                is_sorted: true,
                repeats: scan.repeats,
                ..self.coverage_by(available)
            };
            all.push((Promise { is_lookup: false, ..Promise::of(available, &scan) }, access));
        }
        Ok(all)
    }
}

impl Access {
    fn can_merge_with(&self, other: &Self) -> bool {
        (self.direction, &self.merge) == (other.direction, &other.merge)
            && self.legs.len() + other.legs.len() <= MERGED_MAX
    }

    fn merged_with(mut self, other: Self) -> Self {
        self.legs.extend(other.legs);
        self.is_covered &= other.is_covered;
        self.covers_filter &= other.covers_filter;
        Self { repeats: true, ..self }
    }
}
