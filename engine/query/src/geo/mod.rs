//! Geospatial conditions, distances and index keys.
//!
//! A document has *locations*: GeoJSON objects (RFC 7946), or legacy pairs of coordinates. GeoJSON lies
//! on a sphere, where edges are arcs of great circles. A pair lies in a plane, and also on the sphere
//! if it is a longitude and a latitude. The S2 library does the spherical geometry.
//!
//! - `location` parses locations; `sphere`, `rings` and `plane` relate them to each other
//! - `area` is `$geoWithin` and `$geoIntersects`, and `near` is `$near` and `$nearSphere`
//! - `grid` divides both surfaces into the cells that an index holds

mod area;
mod grid;
mod location;
mod near;
mod plane;
mod rings;
mod sphere;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use millpond_bson::ValueRef;

pub use self::{area::Area, grid::Grid, near::Near};
use crate::{Context, Result};

/// A geospatial condition on one value.
#[derive(Debug)]
pub enum GeoTest {
    /// `$geoWithin` or `$geoIntersects`.
    Area(Area),
    /// `$near` or `$nearSphere`, without the order that they give.
    Near(Near),
}

impl GeoTest {
    /// Returns whether `value` is a location that satisfies the condition.
    pub(crate) fn matches(&self, value: ValueRef<'_>, context: &Context) -> Result<bool> {
        let Ok(location) = location::Location::parse(value, context)? else { return Ok(false) };
        match self {
            Self::Area(area) => area.matches(&location, context),
            Self::Near(near) => Ok(near.distance_to(&location).is_some_and(|it| near.allows(it))),
        }
    }

    /// Returns ranges of cells, one of which each match has; `None` if the grid cannot serve the
    /// condition. Of a [`Near`], only the matches up to the distance `reach` count.
    pub(crate) fn cells(
        &self,
        grid: Grid,
        reach: f64,
        context: &Context,
    ) -> Result<Option<Vec<RangeInclusive<i64>>>> {
        match self {
            Self::Area(area) => area.cells(grid, context),
            Self::Near(near) => near.cells(grid, reach, context),
        }
    }
}
