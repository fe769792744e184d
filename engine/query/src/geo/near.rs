//! `$near` and `$nearSphere`: the distances of locations from a point.

use std::{f64::consts::PI, ops::RangeInclusive};

use millpond_bson::{Document, DocumentRef, Str, ValueRef};
use s2rst::s2::Point;

use super::{
    grid::Grid,
    location::{self, Location, fields_of},
    plane::{self, Figure, Pair},
    sphere::EARTH_RADIUS_M,
};
use crate::{Code, Context, Path, Result, error::fail, path::array_index};

/// A point, and the distances from it that match.
///
/// They are in metres from GeoJSON, in radians from a pair on the sphere, and otherwise in the units of
/// the coordinates.
#[derive(Clone, Copy, Debug)]
pub struct Near {
    origin: Origin,
    min: f64,
    max: f64,
}

#[derive(Clone, Copy, Debug)]
enum Origin {
    Plane(Pair),
    /// With the radius of the sphere.
    Sphere(Point, f64),
}

impl Near {
    /// Returns whether `name` is one of the operators.
    pub(crate) fn is_operator(name: &[u8]) -> bool {
        matches!(name, b"$near" | b"$nearSphere" | b"$geoNear")
    }

    /// Parses the operators of a field, the first of which [is one](Self::is_operator).
    pub(crate) fn parse(operators: DocumentRef<'_>, context: &Context) -> Result<Self> {
        let (mut min, mut max, mut point) = (0.0, f64::INFINITY, None);
        let (operator, argument) = operators.first().unwrap_or_default();
        for (name, value) in operators.iter().skip(1) {
            match name.as_bytes() {
                b"$minDistance" => min = distance(value, [16893, 16894])?,
                b"$maxDistance" => max = distance(value, [16895, 16896])?,
                b"$uniqueDocs" => {}
                _ if Self::is_operator(&name) => fail!(Code::BAD_VALUE, "too many near operators"),
                _ => fail!(34413, "{operator} cannot be combined with {name}"),
            }
        }
        let fields = fields_of(argument).unwrap_or_default();
        if !fields.contains_key("$geometry") {
            let third = fields.iter().nth(2).filter(|_| location::is_legacy(argument));
            point = match third {
                Some((_, limit)) if fields.len() == 3 && limit.is_number() => {
                    max = distance(limit, [18522; 2])?.min(max);
                    Some(Location::of_pair(location::leading_pair(argument)?))
                }
                _ => Some(parse_point(argument, context)?),
            };
        } else if operators.len() > 1 {
            fail!(Code::BAD_VALUE, "with $geometry, the distances belong inside of {operator}");
        }
        for (name, value) in fields.iter().filter(|_| fields.contains_key("$geometry")) {
            let finite = || match distance(value, [Code::BAD_VALUE.0; 2])? {
                f64::INFINITY => fail!(Code::BAD_VALUE, "{name} must be finite"),
                limit => Ok(limit),
            };
            match name.as_bytes() {
                b"$geometry" => match parse_point(value, context)? {
                    found if found.is_geojson => point = Some(found),
                    _ => fail!(16681, "$geometry of {operator} must be a GeoJSON point"),
                },
                b"$minDistance" => min = finite()?,
                b"$maxDistance" => max = finite()?,
                _ => fail!(Code::BAD_VALUE, "{operator} has no argument {name}"),
            }
        }
        let Some(Location { pair: Some(pair), is_geojson, .. }) = point else {
            fail!(Code::BAD_VALUE, "{operator} needs a point");
        };
        let origin = match is_geojson {
            true => Origin::Sphere(location::on_sphere(pair)?, EARTH_RADIUS_M),
            false if operator == "$nearSphere" => Origin::Sphere(location::on_sphere(pair)?, 1.0),
            false => Origin::Plane(pair),
        };
        Ok(Self { origin, min, max })
    }

    pub(super) fn allows(&self, distance: f64) -> bool {
        (self.min..=self.max).contains(&distance)
    }

    pub(super) fn distance_to(&self, location: &Location) -> Option<f64> {
        match self.origin {
            Origin::Plane(origin) => location.pair.map(|pair| plane::distance(origin, pair)),
            Origin::Sphere(origin, radius) => {
                // Radians are derived from metres, which gives the last digit of MongoDB.
                let metres = location.shapes.iter().map(|it| it.distance(origin) * EARTH_RADIUS_M);
                metres.reduce(f64::min).map(|metres| metres / (EARTH_RADIUS_M / radius))
            }
        }
    }

    /// Returns the nearest location at a path with its distance, if that is within the limits.
    pub fn measure<'a>(
        &self,
        document: &'a Document,
        path: &Path,
        context: &Context,
    ) -> Result<Option<(f64, ValueRef<'a>)>> {
        let (_evaluation, mut nearest) = (context.begin(), None);
        self.visit(document.into(), path.parts(), &mut nearest, context)?;
        Ok(nearest.filter(|(distance, _)| self.allows(*distance)))
    }

    fn visit<'a>(
        &self,
        value: ValueRef<'a>,
        path: &[Str],
        nearest: &mut Option<(f64, ValueRef<'a>)>,
        context: &Context,
    ) -> Result<()> {
        let items = value.as_array().unwrap_or_default();
        context.charge(1 + items.byte_len() / 16)?;
        let Some((name, rest)) = path.split_first() else {
            for candidate in [value].into_iter().chain(items) {
                let location = Location::parse(candidate, context)?.ok();
                if let Some(distance) = location.and_then(|it| self.distance_to(&it))
                    && nearest.is_none_or(|(least, _)| distance < least)
                {
                    *nearest = Some((distance, candidate));
                }
            }
            return Ok(());
        };
        let child = match value {
            ValueRef::Document(fields) => context.field(fields, name)?,
            _ => array_index(name).and_then(|index| items.get(index)),
        };
        child.map_or(Ok(()), |child| self.visit(child, rest, nearest, context))?;
        let mut documents = items.iter().filter(|item| item.as_document().is_some());
        documents.try_for_each(|item| self.visit(item, path, nearest, context))
    }

    /// Returns the distances at which a search for the nearest matches begins and ends.
    pub fn reaches(&self) -> RangeInclusive<f64> {
        /// The part of the whole that is a few metres on the earth.
        const FIRST_PART: f64 = 1e-7;
        let whole = match self.origin {
            Origin::Plane(_) => 360.0,
            Origin::Sphere(_, radius) => PI * radius,
        };
        self.min + FIRST_PART * whole..=self.max.min(whole)
    }

    pub(super) fn cells(
        &self,
        grid: Grid,
        reach: f64,
        context: &Context,
    ) -> Result<Option<Vec<RangeInclusive<i64>>>> {
        let reach = reach.min(self.max);
        match (self.origin, grid) {
            (Origin::Plane(origin), Grid::Plane { min, max })
                if !origin.iter().all(|it| (min..=max).contains(it)) =>
            {
                fail!(16433, "the point is not within the bounds of the index, {min} to {max}")
            }
            (Origin::Plane(origin), _) => {
                Ok(grid.cover_box(Figure::Circle(origin, reach).bounds()))
            }
            // Distances in metres need an index that knows the earth.
            (Origin::Sphere(_, EARTH_RADIUS_M), Grid::Plane { .. }) => Ok(None),
            (Origin::Sphere(origin, radius), _) => {
                grid.cover_cap(origin, reach / radius, context).map(Some)
            }
        }
    }
}

/// Parses a location that should be a point, so its GeoJSON needs no type.
fn parse_point(value: ValueRef<'_>, context: &Context) -> Result<Location> {
    let untyped = value.as_document().filter(|it| !it.contains_key("type"));
    Ok(match untyped.and_then(|it| it.get("coordinates")) {
        Some(pair) => {
            Location { is_geojson: true, ..Location::of_pair(location::leading_pair(pair)?) }
        }
        None => Location::parse_argument(value, context)??,
    })
}

/// Parses a limit, with the codes for another type and for a negative number.
fn distance(value: ValueRef<'_>, [type_code, sign_code]: [i32; 2]) -> Result<f64> {
    match value.as_f64() {
        Some(distance @ 0.0..) => Ok(distance),
        Some(_) => fail!(sign_code, "a distance must not be negative, found {value}"),
        None => fail!(type_code, "a distance must be a number, found {value}"),
    }
}
