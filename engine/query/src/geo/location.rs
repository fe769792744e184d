//! Parses GeoJSON and legacy pairs, by the rules of MongoDB.

use millpond_bson::{ArrayRef, DocumentRef, ValueRef};
use s2rst::s2::{
    LatLng, Loop, Point, Polygon, crossing_edge_query::CrossingType, polyline::Polyline,
    shape_util::visit_crossing_edge_pairs,
};
use std::{collections::BTreeMap, ops::ControlFlow};

use super::{plane::Pair, sphere::Shape};
use crate::{Context, Error, Result};

/// The work of building and checking shapes, for each byte of their GeoJSON.
const STEPS_PER_BYTE: usize = 2;
/// The most rings of a polygon. Nesting them takes quadratic time.
const RINGS_MAX: usize = 4096;
/// The most edges that the average edge of a polygon may have beside it.
const CROWD_MAX: usize = 256;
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

fn ring(mut points: Vec<Point>, is_strict: bool) -> Parsed<Loop> {
    if points.pop() != points.first().copied() || points.len() < 3 {
        return Err(Invalid("a ring must be closed, and have three different vertices"));
    }
    let mut ring = Loop::new(points);
    if !is_strict {
        ring.normalize();
    }
    Ok(ring)
}

fn polygon(coordinates: ValueRef<'_>, is_strict: bool) -> Parsed<Shape> {
    let coordinates = items(Some(coordinates))?;
    if coordinates.len() > if is_strict { 1 } else { RINGS_MAX } {
        return Err(Invalid("the polygon has too many rings"));
    }
    let rings = coordinates.iter().map(vertices).collect::<Parsed<Vec<_>>>()?;
    if is_crowded(&rings) {
        return Err(Invalid("the polygon has too many long edges that run side by side"));
    }
    let rings = rings.into_iter().map(|points| ring(points, is_strict));
    let rings = rings.collect::<Parsed<Vec<_>>>()?;
    let shell = rings[0].vertices().to_vec();
    let whole = Polygon::from_loops(rings);
    if has_crossings(&whole) {
        Err(Invalid("the edges of a polygon cross or repeat"))
    } else if whole.loop_at(0).vertices() != shell
        || whole.loops()[1..].iter().any(|hole| hole.depth() != 1)
    {
        Err(Invalid("the further rings of a polygon must be separate holes in the first"))
    } else {
        Ok(Shape::Polygon(Box::new(whole)))
    }
}

/// Whether the search for crossings would take quadratic time. The library compares all edges that are
/// closer to each other than they are long.
fn is_crowded(rings: &[Vec<Point>]) -> bool {
    let (mut cubes, mut pairs) = (BTreeMap::<_, usize>::new(), 0);
    let edges: usize = rings.iter().map(Vec::len).sum();
    for edge in rings.iter().flat_map(|ring| ring.windows(2)).filter(|_| edges > CROWD_MAX) {
        let scale = (edge[1].0 - edge[0].0).norm().log2().ceil();
        let corner =
            [edge[0].x(), edge[0].y(), edge[0].z()].map(|it| (it / scale.exp2()).floor() as i64);
        let neighbours = cubes.entry((scale as i32, corner)).or_default();
        (pairs, *neighbours) = (pairs + *neighbours, *neighbours + 1);
    }
    pairs > edges * CROWD_MAX / 2
}

/// The library's check lists all pairs of edges that meet, so it comes after cheaper ones.
fn has_crossings(polygon: &Polygon) -> bool {
    /// The most rings that share a vertex.
    const SHARING_MAX: usize = 8;
    let mut points = Vec::from_iter(polygon.loops().iter().flat_map(Loop::vertices).copied());
    points.sort_unstable_by(|a, b| a.cmp_point(*b));
    let at_first = &mut |_: &_, _: &_, _| ControlFlow::Break(());
    points.windows(SHARING_MAX + 1).any(|run| run[0] == run[SHARING_MAX])
        || visit_crossing_edge_pairs(polygon.shape_index(), CrossingType::Interior, at_first)
            .is_break()
        || polygon.find_validation_error().is_some()
}
