use millpond_bson::{Document, Value, doc};

use super::{Area, GeoTest, Grid, Near};
use crate::Context;

/// Makes shapes from few coordinates, so that vertices and edges often coincide.
struct Shapes(Context);

impl Shapes {
    fn below(&self, count: usize) -> usize {
        self.0.random() as usize % count
    }

    fn position(&self) -> [f64; 2] {
        let longitudes = [-180.0, -179.0, -90.0, -1.0, 0.0, 1e-9, 1.0, 2.0, 90.0, 179.0, 180.0];
        let latitudes = [-90.0, -45.0, 0.0, 1e-9, 1.0, 2.0, 45.0, 89.0, 90.0];
        [longitudes[self.below(longitudes.len())], latitudes[self.below(latitudes.len())]]
    }

    fn ring(&self) -> Vec<[f64; 2]> {
        let mut ring = Vec::from_iter((0..3 + self.below(2)).map(|_| self.position()));
        ring.push(ring[0]);
        ring
    }

    fn geojson(&self) -> Document {
        match self.below(5) {
            0 | 1 => doc! {"type": "Point", "coordinates": self.position()},
            2 => doc! {"type": "LineString", "coordinates": &self.ring()[1..]},
            3 => doc! {"type": "Polygon", "coordinates": [self.ring()]},
            _ => doc! {"type": "Polygon", "coordinates": [self.ring(), self.ring()]},
        }
    }

    fn condition(&self) -> Option<GeoTest> {
        let (center, radius) = (self.position(), [0.0, 0.02, 1.0, 4.0][self.below(4)]);
        let area = |spec: Document| Area::parse(spec.view(), &self.0).ok().map(GeoTest::Area);
        let near = |spec: Document| Near::parse(spec.view(), &self.0).ok().map(GeoTest::Near);
        match self.below(8) {
            0 | 1 => area(doc! {"$geoWithin": {"$geometry": self.geojson()}}),
            2 | 3 => area(doc! {"$geoIntersects": {"$geometry": self.geojson()}}),
            4 => area(doc! {"$geoWithin": {"$centerSphere": [center, radius]}}),
            5 => area(doc! {"$geoWithin": {"$polygon": self.ring()}}),
            6 => near(doc! {"$near": center, "$maxDistance": radius}),
            _ => near(doc! {"$nearSphere": center, "$maxDistance": radius}),
        }
    }
}

#[test]
fn every_match_has_a_cell_that_its_query_reads() {
    let (shapes, context) = (Shapes(Context::new(0, <_>::default(), 51)), &Context::default());
    let grids = [Grid::Sphere, Grid::Plane { min: -180.0, max: 180.0 }];
    let values = (0..150).flat_map(|_| {
        [
            Value::from(shapes.geojson()),
            shapes.position().into_iter().collect::<millpond_bson::Array>().into(),
        ]
    });
    let indexed =
        |value: Value| (grids.map(|grid| grid.cells_of(value.view(), context).ok()), value);
    let (values, mut matches) = (Vec::from_iter(values.map(indexed)), 0);
    for condition in (0..150).filter_map(|_| shapes.condition()) {
        let read = grids
            .map(|grid| condition.cells(grid, f64::INFINITY, context).expect("within the budget"));
        for (cells, value) in &values {
            let is_match = condition.matches(value.view(), context).expect("within the budget");
            for (cells, read) in cells.iter().zip(&read).filter(|_| is_match) {
                let (Some(cells), Some(read)) = (cells, read) else { continue };
                let is_read = cells.iter().any(|cell| read.iter().any(|it| it.contains(cell)));
                assert!(is_read, "{condition:?} misses {}", value.view());
                matches += 1;
            }
        }
    }
    assert!(matches > 1000, "{matches}");
}

#[test]
fn polygons_relate_by_their_interiors() {
    let square =
        |low: f64, high: f64| [[low, low], [high, low], [high, high], [low, high], [low, low]];
    let framed = [square(0.0, 9.0), square(3.0, 6.0)];
    let beside = [[9.0, 0.0], [12.0, 0.0], [12.0, 9.0], [9.0, 9.0], [9.0, 0.0]];
    let context = &Context::default();
    for (rings, is_within, intersects) in [
        (&framed[..], true, true),
        (&framed[..1], false, true),
        (&[square(1.0, 2.0)], true, true),
        (&[square(1.0, 8.0), square(2.0, 7.0)], true, true),
        (&[square(2.0, 4.0)], false, true),
        (&[square(4.0, 5.0)], false, false),
        (&[beside], false, false),
    ] {
        let stored = doc! {"type": "Polygon", "coordinates": rings};
        let found = ["$geoWithin", "$geoIntersects"].map(|operator| {
            let spec = doc! {(operator): {"$geometry": {"type": "Polygon", "coordinates": framed}}};
            let area = Area::parse(spec.view(), context)?;
            GeoTest::Area(area).matches((&stored).into(), context)
        });
        assert_eq!(found, [Ok(is_within), Ok(intersects)], "{stored}");
    }
}
