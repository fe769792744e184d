//! Relations of two polygons, each of which is a shell and its holes.
//!
//! They are built on the library's predicates for edges. Its own relations of loops and of polygons are
//! wrong for about one random pair in a hundred (`s2rst` 0.5.2). Polygons that only touch do not
//! intersect, and a polygon contains itself.

use s2rst::s2::{
    Loop, Point, Polygon, Region,
    edge_crossings::{Crossing, crossing_sign},
    wedge_relations::{wedge_contains, wedge_intersects},
};

/// A vertex with the one before and the one after it.
type Corner = [Point; 3];

pub(super) fn intersect(one: &Polygon, other: &Polygon) -> bool {
    let ([a, a_holes @ ..], [b, b_holes @ ..]) = (one.loops(), other.loops()) else { return false };
    let is_in_hole = |ring, holes: &[Loop]| holes.iter().any(|hole| encloses(hole, ring));
    overlap(a, b) && !is_in_hole(b, a_holes) && !is_in_hole(a, b_holes)
}

pub(super) fn contains(outer: &Polygon, inner: &Polygon) -> bool {
    let ([a, a_holes @ ..], [b, b_holes @ ..]) = (outer.loops(), inner.loops()) else {
        return false;
    };
    let is_spared = |hole| !overlap(hole, b) || b_holes.iter().any(|own| encloses(own, hole));
    encloses(a, b) && a_holes.iter().all(is_spared)
}

fn corners(ring: &Loop) -> impl Iterator<Item = Corner> {
    (0..ring.num_vertices()).map(|first| [0, 1, 2].map(|step| ring.vertex(first + step)))
}

/// Returns the corners of the vertices that two rings share; `None` if their edges cross.
fn contacts(a: &Loop, b: &Loop) -> Option<Vec<(Corner, Corner)>> {
    let mut shared = Vec::new();
    for ours in corners(a) {
        for theirs in corners(b) {
            match crossing_sign(ours[0], ours[1], theirs[0], theirs[1]) {
                Crossing::Cross => return None,
                _ if ours[1] == theirs[1] => shared.push((ours, theirs)),
                _ => {}
            }
        }
    }
    Some(shared)
}

/// Whether the interiors of two rings have a common point.
fn overlap(a: &Loop, b: &Loop) -> bool {
    a.bound().intersects(b.bound())
        && match contacts(a, b).as_deref() {
            None => true,
            Some([]) => a.contains_point(&b.vertex(0)) || b.contains_point(&a.vertex(0)),
            Some(all) => all.iter().any(|(a, b)| wedge_intersects(a[0], a[1], a[2], b[0], b[2])),
        }
}

/// Whether the interior of `a` has that of `b`.
fn encloses(a: &Loop, b: &Loop) -> bool {
    a.bound().intersects(b.bound())
        && match contacts(a, b).as_deref() {
            None => false,
            // If each has a vertex of the other, they cover the sphere together.
            Some([]) => a.contains_point(&b.vertex(0)) && !b.contains_point(&a.vertex(0)),
            Some(all) => all.iter().all(|(a, b)| wedge_contains(a[0], a[1], a[2], b[0], b[2])),
        }
}
