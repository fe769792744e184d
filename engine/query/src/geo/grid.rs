//! The cells under which an index lists locations, and those that a query has to read.
//!
//! Cells are numbered along a space-filling curve, so all within a larger one form a range. A point has
//! the smallest cell around it. A line or a polygon has a few larger ones, so a query on the sphere
//! also reads the cells that enclose its own.

use std::ops::RangeInclusive;

use millpond_bson::{ValueRef, doc};
use s2rst::{
    s1::Angle,
    s2::{Cap, CellId, Level, Point, Region, region_coverer::RegionCoverer},
};

use super::{
    location::{self, Invalid, Location, fields_of, starts_with_number},
    plane::Pair,
    sphere::Shape,
};
use crate::{Context, Result, error::fail};

/// The cells of a stored shape, and their smallest level: about 600 metres.
const STORED: Covering = Covering { cells_max: 8, level_max: 14 };
/// The cells of a query, and their smallest level: about a metre.
const QUERIED: Covering = Covering { cells_max: 16, level_max: 23 };
/// The most shapes of a query whose cells are listed. One with more does not use an index.
const QUERIED_SHAPES_MAX: usize = 256;
/// The work of a covering, without that for each vertex.
const COVERING_STEPS: usize = 2000;
/// Widens a cap beyond any rounding and any margin of a condition.
const MARGIN_RADIANS: f64 = 1e-8;
/// The bits of each coordinate in a cell of the plane.
const PLANE_BITS: u32 = 31;
/// The most cells of the plane that a query has along an axis.
const PLANE_CELLS_MAX: u32 = 6;

/// The surface of a geospatial index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Grid {
    /// `2dsphere`.
    Sphere,
    /// `2d`.
    Plane {
        /// The lowest coordinate.
        min: f64,
        /// The highest one, which is greater.
        max: f64,
    },
}

struct Covering {
    cells_max: usize,
    level_max: u8,
}

impl Covering {
    fn of_region(&self, region: &dyn Region) -> Vec<CellId> {
        let coverer = RegionCoverer::new().max_cells(self.cells_max);
        coverer.max_level(Level::new(self.level_max)).covering(region).cell_ids().to_vec()
    }

    fn of(&self, shape: &Shape, context: &Context) -> Result<Vec<CellId>> {
        let region: &dyn Region = match shape {
            Shape::Point(point) => return Ok(vec![CellId::from_point(point)]),
            Shape::Line(line) => line,
            Shape::Polygon(polygon) => &**polygon,
        };
        context.charge(COVERING_STEPS + 100 * shape.vertices())?;
        Ok(self.of_region(region))
    }
}

/// Returns a number with the order of the cells.
fn number(cell: CellId) -> i64 {
    (cell.id() ^ 1 << 63).cast_signed()
}

/// Returns the cells within some, and those around them that a stored shape can have.
fn related(cells: Vec<CellId>) -> Vec<RangeInclusive<i64>> {
    let mut ranges = Vec::new();
    for cell in cells {
        ranges.push(number(cell.range_min())..=number(cell.range_max()));
        let levels = (0..=STORED.level_max).map(Level::new).take_while(|it| *it < cell.level());
        ranges.extend(levels.map(|it| number(cell.parent_at_level(it))).map(|it| it..=it));
    }
    ranges
}

/// Returns the number of a cell of the plane: the bits of its coordinates in turn.
fn interleave([x, y]: [u32; 2]) -> i64 {
    let bit = |of: u32, at: u32| i64::from(of >> at & 1);
    (0..PLANE_BITS).fold(0, |all, at| all | bit(x, at) << (2 * at + 1) | bit(y, at) << (2 * at))
}

/// Returns the column or the row of a coordinate; the outermost one beyond the bounds.
fn quantize(coordinate: f64, min: f64, max: f64) -> u32 {
    let cells = 1_u32 << PLANE_BITS;
    (((coordinate - min) / (max - min) * f64::from(cells)) as u32).min(cells - 1)
}

impl Grid {
    /// Returns the cells of an indexed value, ascending and distinct. Fails if it is no valid location.
    pub(crate) fn cells_of(self, value: ValueRef<'_>, context: &Context) -> Result<Vec<i64>> {
        let (mut cells, items) = (Vec::new(), value.as_array().unwrap_or_default());
        context.charge(1 + items.byte_len() / 16)?;
        self.check(value)?;
        // A condition tests an array, and each of its items.
        for (position, candidate) in [value].into_iter().chain(items).enumerate() {
            let is_required = position == 0 && !is_absent(value);
            match (self, Location::parse(candidate, context)?) {
                (Self::Plane { min, max }, Ok(Location { pair: Some(pair), .. })) => {
                    cells.push(interleave(pair.map(|it| quantize(it, min, max))));
                }
                (Self::Sphere, Ok(found)) if !found.shapes.is_empty() => {
                    for shape in &found.shapes {
                        cells.extend(STORED.of(shape, context)?.into_iter().map(number));
                    }
                }
                (Self::Sphere, found) if is_required => {
                    let Invalid(why) = found.err().unwrap_or(Invalid("it is out of bounds"));
                    let shown = doc! {"location": value}.to_string();
                    fail!(16755, "Can't extract geo keys: {why}: {shown:.300}");
                }
                _ => {}
            }
        }
        cells.sort_unstable();
        cells.dedup();
        Ok(cells)
    }

    /// Fails unless a value in the plane is a pair within the bounds, a list of such, or a scalar.
    fn check(self, value: ValueRef<'_>) -> Result<()> {
        let (Self::Plane { min, max }, Some(fields)) = (self, fields_of(value)) else {
            return Ok(());
        };
        let check = |point: ValueRef<'_>| match (fields_of(point), location::leading_pair(point)) {
            (None, _) => {
                fail!(16804, "a 2d index needs pairs of coordinates, and takes no GeoJSON")
            }
            (_, Ok(pair)) if pair.iter().all(|it| (min..=max).contains(it)) => Ok(()),
            (_, Ok(_)) => fail!(13027, "point not in interval of [ {min}, {max} ]"),
            (Some(none), _) if none.is_empty() => Ok(()),
            (Some(one), _) if one.len() == 1 => fail!(13068, "geo field only has 1 element"),
            _ => fail!(13026, "geo values must be 'legacy coordinate pairs' for 2d indexes"),
        };
        match starts_with_number(value) {
            true => check(value),
            false => fields.iter().try_for_each(|(_, point)| check(point)),
        }
    }

    pub(super) fn cover_box(self, corners: [Pair; 2]) -> Option<Vec<RangeInclusive<i64>>> {
        let Self::Plane { min, max } = self else { return None };
        // One further cell on each side allows for rounding.
        let [low, high] = corners.map(|corner| corner.map(|it| quantize(it, min, max)));
        let low = low.map(|it| it.saturating_sub(1));
        let high = high.map(|it| (it + 1).min((1 << PLANE_BITS) - 1));
        let span = |axis: usize, shift: u32| low[axis] >> shift..=high[axis] >> shift;
        let fits = |shift: &u32| {
            (0..2).all(|axis| {
                (high[axis] >> shift).saturating_sub(low[axis] >> shift) < PLANE_CELLS_MAX
            })
        };
        let shift = (0..=PLANE_BITS).find(fits)?;
        let cells = span(0, shift).flat_map(|x| span(1, shift).map(move |y| [x, y]));
        let firsts = cells.map(|cell| interleave(cell.map(|it| it << shift)));
        Some(firsts.map(|first| first..=first + ((1 << (2 * shift)) - 1)).collect())
    }

    /// Covers the points within an angle of a centre, in radians.
    pub(super) fn cover_cap(
        self,
        center: Point,
        radius: f64,
        context: &Context,
    ) -> Result<Vec<RangeInclusive<i64>>> {
        context.charge(COVERING_STEPS)?;
        let radius = Angle::from_radians((radius + MARGIN_RADIANS).min(std::f64::consts::PI));
        let cap = Cap::from_center_angle(center, radius);
        if self == Self::Sphere {
            return Ok(related(QUERIED.of_region(&cap)));
        }
        let bound = cap.rect_bound();
        let [west, south, east, north] =
            [bound.lng.lo, bound.lat.lo, bound.lng.hi, bound.lat.hi].map(f64::to_degrees);
        let spans =
            if west <= east { &[[west, east]][..] } else { &[[west, 180.0], [-180.0, east]] };
        let boxes = spans.iter().filter_map(|it| self.cover_box([[it[0], south], [it[1], north]]));
        Ok(boxes.flatten().collect())
    }

    pub(super) fn cover_shapes(
        self,
        shapes: &[Shape],
        context: &Context,
    ) -> Result<Option<Vec<RangeInclusive<i64>>>> {
        if self != Self::Sphere || shapes.len() > QUERIED_SHAPES_MAX {
            return Ok(None);
        }
        let mut cells = Vec::new();
        for shape in shapes {
            cells.extend(QUERIED.of(shape, context)?);
        }
        Ok(Some(related(cells)))
    }

    /// Returns bytes that change if a release gives locations other cells.
    pub(crate) fn fingerprint(self) -> Vec<u8> {
        let ring = [[13.1, 52.3], [13.8, 52.4], [13.4, 52.7], [13.1, 52.3]];
        let area = doc! {"type": "Polygon", "coordinates": [ring]};
        let cells = self.cells_of((&area).into(), &Context::default()).unwrap_or_default();
        cells.into_iter().flat_map(i64::to_le_bytes).collect()
    }
}

/// Whether an index takes a value as no location at all.
fn is_absent(value: ValueRef<'_>) -> bool {
    value.is_nullish()
        || value.as_array().is_some_and(|items| items.is_empty())
        || value.as_document().is_some_and(|fields| fields.is_empty())
}
