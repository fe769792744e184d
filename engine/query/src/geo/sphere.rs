//! Relations of points, lines and polygons on the unit sphere.
//!
//! As in MongoDB, a point counts as its leaf cell, which is about a centimetre wide. So a point on an
//! edge belongs to its shape, whatever the rounding.

use s2rst::s2::{
    Cell, CellId, Point, Polygon, Region,
    edge_crossings::{Crossing, crossing_sign},
    edge_distances::{distance_from_segment, interpolate},
    polyline::Polyline,
};

use super::rings;

/// The radius that MongoDB gives the earth, in metres.
pub(super) const EARTH_RADIUS_M: f64 = 6_378_100.0;

/// One connected part of a location.
#[derive(Debug)]
pub(super) enum Shape {
    Point(Point),
    Line(Polyline),
    Polygon(Box<Polygon>),
}

pub(super) fn leaf(point: Point) -> Cell {
    Cell::from(CellId::from_point(&point))
}

impl Shape {
    pub(super) fn vertices(&self) -> usize {
        match self {
            Self::Point(_) => 1,
            Self::Line(line) => line.num_vertices(),
            Self::Polygon(polygon) => polygon.num_vertices(),
        }
    }

    /// Estimates the work of relating two shapes.
    pub(super) fn steps_with(&self, other: &Self) -> usize {
        let (ours, theirs) = (self.vertices(), other.vertices());
        match (self, other) {
            (Self::Polygon(a), Self::Polygon(b)) if !a.bound().intersects(b.bound()) => 10,
            _ => 50 * ours.min(theirs) + ours.saturating_mul(theirs) / 2,
        }
    }

    fn has_point(&self, point: Point) -> bool {
        match self {
            Self::Point(own) => CellId::from_point(own) == CellId::from_point(&point),
            Self::Line(line) => line.intersects_cell(&leaf(point)),
            Self::Polygon(area) => {
                area.contains_point(&point) || area.intersects_cell(&leaf(point))
            }
        }
    }

    pub(super) fn intersects(&self, other: &Self) -> bool {
        match (self, other) {
            (shape, Self::Point(point)) | (Self::Point(point), shape) => shape.has_point(*point),
            (Self::Line(ours), Self::Line(theirs)) => ours.intersects(theirs),
            (Self::Polygon(ours), Self::Polygon(theirs)) => rings::intersect(ours, theirs),
            (Self::Polygon(area), Self::Line(line)) | (Self::Line(line), Self::Polygon(area)) => {
                let mut edges = line.windows(2);
                area.contains_point(&line[0])
                    || edges.any(|edge| crossings(area, edge).any(|it| it != Crossing::DoNotCross))
            }
        }
    }

    /// Returns whether this is a polygon that has all of `other`.
    pub(super) fn contains(&self, other: &Self) -> bool {
        let Self::Polygon(area) = self else { return false };
        match other {
            Shape::Point(point) => self.has_point(*point),
            Shape::Polygon(other) => rings::contains(area, other),
            Shape::Line(line) => line.windows(2).all(|edge| {
                // An edge can also leave through two vertices of the polygon.
                let points = [edge[0], interpolate(0.5, edge[0], edge[1]), edge[1]];
                points.into_iter().all(|point| self.has_point(point)) && !leaves(area, edge)
            }),
        }
    }

    /// Returns the angle from a point to the nearest one of the shape, in radians.
    pub(super) fn distance(&self, from: Point) -> f64 {
        match self {
            Self::Point(point) => from.distance(*point).radians(),
            Self::Polygon(area) => area.get_distance(from).radians(),
            Self::Line(line) => {
                let edges = line.windows(2).map(|it| distance_from_segment(from, it[0], it[1]));
                edges.fold(f64::INFINITY, |least, angle| least.min(angle.radians()))
            }
        }
    }
}

fn edges(area: &Polygon) -> impl Iterator<Item = (Point, Point)> {
    area.loops().iter().flat_map(|ring| {
        let points = ring.vertices().iter().copied();
        points.clone().zip(points.cycle().skip(1))
    })
}

fn crossings<'a>(area: &'a Polygon, edge: &'a [Point]) -> impl Iterator<Item = Crossing> + 'a {
    edges(area).map(|(start, end)| crossing_sign(edge[0], edge[1], start, end))
}

/// Whether an edge crosses the border of a polygon, and does not merely end on it.
fn leaves(area: &Polygon, edge: &[Point]) -> bool {
    const TOUCH_RADIANS: f64 = 1e-14;
    edges(area).any(|(start, end)| {
        let touches = |it: &Point| distance_from_segment(*it, start, end).radians() < TOUCH_RADIANS;
        crossing_sign(edge[0], edge[1], start, end) == Crossing::Cross && !edge.iter().any(touches)
    })
}
