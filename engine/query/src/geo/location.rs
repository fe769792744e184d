//! Parses GeoJSON and legacy pairs, by the rules of MongoDB.

use millpond_bson::{ArrayRef, DocumentRef, ValueRef};
use s2rst::s2::{LatLng, Loop, Point, Polygon, polyline::Polyline};

use super::{plane::Pair, sphere::Shape};
use crate::{Context, Error, Result};

/// The work of building and checking shapes, for each byte of their GeoJSON.
const STEPS_PER_BYTE: usize = 2;
/// The most rings of a polygon. Nesting them takes quadratic time.
const RINGS_MAX: usize = 4096;
/// The coordinate system in which a ring has its interior on its left, however large that is.
const STRICT_WINDING: &str = "urn:x-mongodb:crs:strictwinding:EPSG:4326";
const USUAL_SYSTEMS: [&str; 2] = ["EPSG:4326", "urn:ogc:def:crs:OGC:1.3:CRS84"];

/// The reason why a value is no location.
#[derive(Clone, Copy, Debug)]
pub(super) struct Invalid(pub(super) &'static str);

impl From<Invalid> for Error {
    fn from(Invalid(why): Invalid) -> Self {
        Self::bad_value(why)
    }
}

pub(super) type Parsed<T> = std::result::Result<T, Invalid>;

/// A parsed location.
#[derive(Debug, Default)]
pub(super) struct Location {
    /// Its place in the plane, if it is one point.
    pub(super) pair: Option<Pair>,
    /// Its parts on the sphere. A pair out of the range of degrees has none.
    pub(super) shapes: Vec<Shape>,
    pub(super) is_geojson: bool,
}

impl Location {
    /// Parses the value of a document. A pair may have further fields.
    pub(super) fn parse(value: ValueRef<'_>, context: &Context) -> Result<Parsed<Self>> {
        let Some(fields) = fields_of(value) else {
            return Ok(Err(Invalid("a location must be an array or an object")));
        };
        if is_legacy(value) {
            return context.charge(8).map(|()| leading_pair(value).map(Self::of_pair));
        }
        context.charge(STEPS_PER_BYTE * fields.byte_len())?;
        Ok(Self::of_geojson(fields, false))
    }

    /// Parses the value of a query. Only here a polygon can be larger than a hemisphere.
    pub(super) fn parse_argument(value: ValueRef<'_>, context: &Context) -> Result<Parsed<Self>> {
        let Some(fields) = value.as_document().filter(|_| !is_legacy(value)) else {
            return Ok(pair(value).map(Self::of_pair));
        };
        context.charge(STEPS_PER_BYTE * fields.byte_len())?;
        context.reserve(8 * fields.byte_len())?;
        Ok(Self::of_geojson(fields, true))
    }

    pub(super) fn of_pair(pair: Pair) -> Self {
        let shapes = Vec::from_iter(on_sphere(pair).ok().map(Shape::Point));
        Self { pair: Some(pair), shapes, is_geojson: false }
    }

    fn of_geojson(fields: DocumentRef<'_>, is_argument: bool) -> Parsed<Self> {
        let mut location = Self { is_geojson: true, ..Self::default() };
        if type_of(fields) == Some("GeometryCollection") {
            for member in items(fields.get("geometries"))? {
                let member = member.as_document().ok_or(Invalid("a geometry must be an object"))?;
                add_shapes(member, false, &mut location.shapes)?;
            }
            return Ok(location);
        }
        add_shapes(fields, is_argument, &mut location.shapes)?;
        let point = fields.get("coordinates").filter(|_| type_of(fields) == Some("Point"));
        location.pair = point.map(leading_pair).transpose()?;
        Ok(location)
    }
}

fn type_of(geometry: DocumentRef<'_>) -> Option<&str> {
    geometry.get("type")?.as_str()
}

/// Returns the fields of an object, or the items of an array.
pub(super) fn fields_of(value: ValueRef<'_>) -> Option<DocumentRef<'_>> {
    value.as_document().or_else(|| value.as_array().map(ArrayRef::as_document))
}

/// Whether a value is meant as a pair, and not as GeoJSON.
pub(super) fn is_legacy(value: ValueRef<'_>) -> bool {
    value.as_array().is_some() || starts_with_number(value)
}

pub(super) fn starts_with_number(value: ValueRef<'_>) -> bool {
    fields_of(value).and_then(DocumentRef::first).is_some_and(|(_, first)| first.is_number())
}

/// Parses exactly two numbers.
pub(super) fn pair(value: ValueRef<'_>) -> Parsed<Pair> {
    match fields_of(value).unwrap_or_default().iter().nth(2) {
        Some(_) => Err(Invalid("a point must have only two numbers")),
        None => leading_pair(value),
    }
}

/// Parses two numbers, which anything may follow.
pub(super) fn leading_pair(value: ValueRef<'_>) -> Parsed<Pair> {
    let mut values = fields_of(value).unwrap_or_default().iter().map(|(_, value)| value);
    let mut next = || {
        let number = values.next().and_then(ValueRef::as_f64).filter(|it| it.is_finite());
        number.ok_or(Invalid("a point must have two finite numbers"))
    };
    Ok([next()?, next()?])
}

pub(super) fn on_sphere([longitude, latitude]: Pair) -> Parsed<Point> {
    match longitude.abs() <= 180.0 && latitude.abs() <= 90.0 {
        true => Ok(LatLng::from_degrees(latitude, longitude).normalized().to_point()),
        false => Err(Invalid("a longitude or a latitude is out of bounds")),
    }
}

fn items(value: Option<ValueRef<'_>>) -> Parsed<ArrayRef<'_>> {
    let items = value.and_then(ValueRef::as_array).filter(|items| !items.is_empty());
    items.ok_or(Invalid("GeoJSON needs an array that is not empty"))
}

fn add_shapes(geometry: DocumentRef<'_>, may_be_large: bool, all: &mut Vec<Shape>) -> Parsed<()> {
    let (kind, coordinates) = (type_of(geometry).unwrap_or_default(), geometry.get("coordinates"));
    let is_strict = has_strict_winding(geometry)?;
    if is_strict && !(may_be_large && kind == "Polygon") {
        return Err(Invalid("strict winding is only for one polygon in a query"));
    }
    let single = kind.strip_prefix("Multi");
    let shape = |coordinates: ValueRef<'_>| match single.unwrap_or(kind) {
        "Point" => on_sphere(leading_pair(coordinates)?).map(Shape::Point),
        "LineString" => line(coordinates),
        "Polygon" => polygon(coordinates, is_strict),
        _ => Err(Invalid("unknown GeoJSON type")),
    };
    match single {
        Some(_) => items(coordinates)?.iter().try_for_each(|it| shape(it).map(|it| all.push(it))),
        None => shape(coordinates.unwrap_or_default()).map(|it| all.push(it)),
    }
}

fn has_strict_winding(geometry: DocumentRef<'_>) -> Parsed<bool> {
    let Some(system) = geometry.get("crs") else { return Ok(false) };
    let named = system.as_document().filter(|it| type_of(*it) == Some("name"));
    match named.and_then(|it| it.get("properties")?.as_document()?.get("name")?.as_str()) {
        Some(name) if name == STRICT_WINDING || USUAL_SYSTEMS.contains(&name) => {
            Ok(name == STRICT_WINDING)
        }
        _ => Err(Invalid("unknown coordinate reference system")),
    }
}

/// Parses positions, and leaves out those that repeat their predecessor.
fn vertices(positions: ValueRef<'_>) -> Parsed<Vec<Point>> {
    let points = items(Some(positions))?.iter().map(|it| on_sphere(leading_pair(it)?));
    let mut points = points.collect::<Parsed<Vec<_>>>()?;
    points.dedup();
    match points.windows(2).any(|edge| edge[0] == Point(-edge[1].0)) {
        true => Err(Invalid("an edge cannot join antipodes")),
        false => Ok(points),
    }
}

fn line(positions: ValueRef<'_>) -> Parsed<Shape> {
    match vertices(positions)? {
        points if points.len() < 2 => Err(Invalid("a line needs two different vertices")),
        points => Ok(Shape::Line(Polyline::new(points))),
    }
}

/// Parses a ring by itself. The library's other operations require one without crossings.
fn ring(positions: ValueRef<'_>, is_strict: bool) -> Parsed<Polygon> {
    let mut points = vertices(positions)?;
    if points.pop() != points.first().copied() || points.len() < 3 {
        return Err(Invalid("a ring must be closed, and have three different vertices"));
    }
    let mut ring = Loop::new(points);
    if !is_strict {
        ring.normalize();
    }
    checked(Polygon::from_loops(vec![ring]))
}

fn polygon(coordinates: ValueRef<'_>, is_strict: bool) -> Parsed<Shape> {
    let coordinates = items(Some(coordinates))?;
    if coordinates.len() > if is_strict { 1 } else { RINGS_MAX } {
        return Err(Invalid("the polygon has too many rings"));
    }
    let rings = coordinates.iter().map(|positions| ring(positions, is_strict));
    let rings = match <[Polygon; 1]>::try_from(rings.collect::<Parsed<Vec<_>>>()?) {
        Ok([only]) => return Ok(Shape::Polygon(Box::new(only))),
        Err(rings) => Vec::from_iter(rings.iter().map(|it| it.loop_at(0).clone())),
    };
    let outside = Invalid("the further rings of a polygon must be separate holes in the first");
    if !rings[1..].iter().all(|hole| rings[0].contains_loop(hole)) {
        return Err(outside);
    }
    let whole = checked(Polygon::from_loops(rings))?;
    match whole.loops()[1..].iter().all(|hole| hole.depth() == 1) {
        true => Ok(Shape::Polygon(Box::new(whole))),
        false => Err(outside),
    }
}

fn checked(polygon: Polygon) -> Parsed<Polygon> {
    match polygon.find_validation_error() {
        Some(_) => Err(Invalid("the edges of a polygon cross or repeat")),
        None => Ok(polygon),
    }
}
