//! The legacy figures `$box`, `$center` and `$polygon`, which contain only points.

/// The coordinates of a point: x and y, or longitude and latitude in degrees.
pub(super) type Pair = [f64; 2];

/// An area of the plane.
#[derive(Debug)]
pub(super) enum Figure {
    /// The lowest and the highest coordinates.
    Box([Pair; 2]),
    Circle(Pair, f64),
    Polygon(Vec<Pair>),
}

pub(super) fn distance([ax, ay]: Pair, [bx, by]: Pair) -> f64 {
    let (dx, dy) = (ax - bx, ay - by);
    // Along an axis, the result is exact.
    if dx == 0.0 || dy == 0.0 { (dx + dy).abs() } else { (dx * dx + dy * dy).sqrt() }
}

/// Returns the smallest box around some points.
pub(super) fn bounds_of(points: &[Pair]) -> [Pair; 2] {
    let extreme = |start, pick: fn(f64, f64) -> f64| {
        [0, 1].map(|axis| points.iter().map(|point| point[axis]).fold(start, pick))
    };
    [extreme(f64::INFINITY, f64::min), extreme(f64::NEG_INFINITY, f64::max)]
}

impl Figure {
    pub(super) fn vertices(&self) -> usize {
        if let Self::Polygon(points) = self { points.len() } else { 1 }
    }

    pub(super) fn bounds(&self) -> [Pair; 2] {
        match self {
            Self::Box(corners) => *corners,
            Self::Circle(center, radius) => [-radius, *radius].map(|by| center.map(|it| it + by)),
            Self::Polygon(points) => bounds_of(points),
        }
    }

    pub(super) fn contains(&self, point: Pair) -> bool {
        match self {
            Self::Box([low, high]) => (0..2).all(|at| (low[at]..=high[at]).contains(&point[at])),
            Self::Circle(center, radius) => distance(*center, point) <= *radius,
            Self::Polygon(points) => is_in_polygon(points, point),
        }
    }
}

/// Counts the edges that a ray from the point crosses. As in MongoDB, the vertices and the edges along
/// an axis belong to the polygon, and another edge only if the interior is on its left.
fn is_in_polygon(points: &[Pair], point @ [x, y]: Pair) -> bool {
    let mut is_inside = false;
    for (&a, &b) in points.iter().zip(points.iter().cycle().skip(1)) {
        let ([ax, ay], [bx, by]) = (a, b);
        let is_along_axis = ax == bx || ay == by;
        if point == a || is_along_axis && Figure::Box(bounds_of(&[a, b])).contains(point) {
            return true;
        }
        is_inside ^= (ay < y) != (by < y) && x <= (y - ay) * (bx - ax) / (by - ay) + ax;
    }
    is_inside
}
