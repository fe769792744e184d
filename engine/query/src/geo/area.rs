//! `$geoWithin` and `$geoIntersects`.

use std::{f64::consts::PI, ops::RangeInclusive};

use millpond_bson::{DocumentRef, ValueRef};
use s2rst::s2::Point;

use super::{
    grid::Grid,
    location::{self, Location, fields_of},
    plane::{self, Figure},
    sphere::Shape,
};
use crate::{
    Code, Context, Result,
    error::fail,
    fallible::{all, any},
};

/// The angle by which a point may lie outside of a `$centerSphere`: about a leaf cell.
const MARGIN_RADIANS: f64 = 1e-9;

/// A condition on how a location relates to an area.
#[derive(Debug)]
pub struct Area {
    extent: Extent,
    /// Whether the whole location must be inside, and not just a part.
    is_within: bool,
}

#[derive(Debug)]
enum Extent {
    Plane(Figure),
    /// A centre, and a radius in radians.
    Cap(Point, f64),
    Shapes(Vec<Shape>),
}

impl Area {
    /// Parses the operators of a field, one of which is `$geoWithin`, `$within` or `$geoIntersects`.
    pub(crate) fn parse(operators: DocumentRef<'_>, context: &Context) -> Result<Self> {
        let (Some((name, argument)), 1) = (operators.first(), operators.len()) else {
            fail!(Code::BAD_VALUE, "a geospatial operator must be the only one of its field");
        };
        let fields = argument.as_document().unwrap_or_default().iter();
        let mut figures = fields.filter(|(name, _)| name != "$uniqueDocs");
        let (Some((kind, value)), None) = (figures.next(), figures.next()) else {
            fail!(Code::BAD_VALUE, "{name} needs an object with exactly one shape");
        };
        let (extent, is_within) = (Extent::parse(&kind, value, context)?, name != "$geoIntersects");
        let is_allowed = match &extent {
            Extent::Plane(_) => is_within,
            Extent::Cap(..) => true,
            Extent::Shapes(all) if is_within => {
                all.iter().any(|it| matches!(it, Shape::Polygon(_)))
            }
            Extent::Shapes(all) => !all.is_empty(),
        };
        if !is_allowed {
            fail!(Code::BAD_VALUE, "{name} does not support this {kind}");
        }
        Ok(Self { extent, is_within })
    }

    pub(super) fn matches(&self, location: &Location, context: &Context) -> Result<bool> {
        let holds = |part: &Shape| match &self.extent {
            Extent::Plane(_) => Ok(false),
            Extent::Cap(center, radius) if self.is_within && !matches!(part, Shape::Point(_)) => {
                Ok(PI - part.distance(Point(-center.0)) <= *radius)
            }
            Extent::Cap(center, radius) => Ok(part.distance(*center) <= radius + MARGIN_RADIANS),
            Extent::Shapes(own) => any(own, |shape| {
                context.charge(shape.steps_with(part))?;
                Ok(if self.is_within { shape.contains(part) } else { shape.intersects(part) })
            }),
        };
        match &self.extent {
            Extent::Plane(figure) => {
                context.charge(figure.vertices())?;
                Ok(location.pair.is_some_and(|pair| figure.contains(pair)))
            }
            _ if self.is_within => Ok(!location.shapes.is_empty() && all(&location.shapes, holds)?),
            _ => any(&location.shapes, holds),
        }
    }

    pub(super) fn cells(
        &self,
        grid: Grid,
        context: &Context,
    ) -> Result<Option<Vec<RangeInclusive<i64>>>> {
        match &self.extent {
            Extent::Plane(figure) => Ok(grid.cover_box(figure.bounds())),
            Extent::Cap(center, radius) => grid.cover_cap(*center, *radius, context).map(Some),
            Extent::Shapes(shapes) => grid.cover_shapes(shapes, context),
        }
    }
}

impl Extent {
    fn parse(kind: &[u8], value: ValueRef<'_>, context: &Context) -> Result<Self> {
        if kind == b"$geometry" {
            return Ok(Self::Shapes(Location::parse_argument(value, context)??.shapes));
        }
        let fields = fields_of(value).unwrap_or_default();
        context.charge(fields.byte_len() / 8)?;
        context.reserve(fields.byte_len())?;
        let items = Vec::from_iter(fields.iter().map(|(_, item)| item));
        let radius = |value: ValueRef<'_>| match value.as_f64() {
            Some(radius @ 0.0..) => Ok(radius),
            _ => fail!(Code::BAD_VALUE, "a radius must be a number that is not negative"),
        };
        Ok(match (kind, &items[..]) {
            (b"$box", [one, other, ..]) => {
                let corners = [location::pair(*one)?, location::pair(*other)?];
                Self::Plane(Figure::Box(plane::bounds_of(&corners)))
            }
            (b"$center", [center, size]) => {
                Self::Plane(Figure::Circle(location::pair(*center)?, radius(*size)?))
            }
            (b"$centerSphere", [center, size]) => {
                Self::Cap(location::on_sphere(location::pair(*center)?)?, radius(*size)?)
            }
            (b"$polygon", [_, _, _, ..]) => {
                let points = items.into_iter().map(|item| Ok(location::pair(item)?));
                Self::Plane(Figure::Polygon(points.collect::<Result<_>>()?))
            }
            _ => {
                let kind = String::from_utf8_lossy(kind);
                fail!(Code::BAD_VALUE, "the shape {kind} is unknown or incomplete")
            }
        })
    }
}
