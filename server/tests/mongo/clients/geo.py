"""Random geospatial queries, also across the date line and at the poles. An index must give the results
of a scan, a split collection those of a whole one, and all those of MongoDB.

    geo.py ADDRESS QUERIES [MONGODB_ADDRESS]
"""

import math
import random
import sys

from pymongo import MongoClient
from support import fails
from waiting import until

EARTH_M = 6378100
CENTRES = [(13.4, 52.5), (180, -17), (0, 90), (77, -90), (0, 0)]
rng = random.Random(51)


def moved(position, degrees, bearing):
    """Follows a great circle."""
    (longitude, latitude), angle = map(math.radians, position), math.radians(degrees)
    east = (-math.sin(longitude), math.cos(longitude), 0)
    north = (-math.sin(latitude) * east[1], math.sin(latitude) * east[0], math.cos(latitude))
    up = (math.cos(latitude) * east[1], -math.cos(latitude) * east[0], math.sin(latitude))
    along = [n * math.cos(bearing) - e * math.sin(bearing) for n, e in zip(north, east)]
    x, y, z = (u * math.cos(angle) + a * math.sin(angle) for u, a in zip(up, along))
    return [math.degrees(math.atan2(y, x)), math.degrees(math.atan2(z, math.hypot(x, y)))]


def position():
    return moved(rng.choice(CENTRES), rng.uniform(0, 8), rng.uniform(0, math.tau))


def ring(centre, least, most):
    corners = rng.randrange(5, 9)
    points = [moved(centre, rng.uniform(least, most), math.tau * n / corners) for n in range(corners)]
    return points + points[:1]


def polygon(size):
    centre = position()
    return [ring(centre, size / 2, size)] + [ring(centre, size / 8, size / 4) for _ in range(rng.randrange(2))]


def line():
    start = position()
    return [start] + [moved(start, rng.uniform(0.1, 2), rng.uniform(0, math.tau)) for _ in range(3)]


def point():
    return {"type": "Point", "coordinates": position()}


def geometry():
    kind, make = rng.choice([("Point", position), ("LineString", line), ("Polygon", lambda: polygon(1.5))])
    match rng.randrange(8):
        case 0:
            return {"type": "Multi" + kind, "coordinates": [make(), make()]}
        case 1:
            return {"type": "GeometryCollection", "geometries": [point(), {"type": kind, "coordinates": make()}]}
    return {"type": kind, "coordinates": make()}


def area():
    """Returns a condition that needs no index."""
    centre, size = position(), rng.uniform(0.5, 9)
    large = {"type": "name", "properties": {"name": "urn:x-mongodb:crs:strictwinding:EPSG:4326"}}
    within = lambda field, shape: {field: {"$geoWithin": shape}}
    return rng.choice([
        within("at", {"$geometry": {"type": "Polygon", "coordinates": polygon(size)}}),
        within("at", {"$geometry": {"type": "Polygon", "coordinates": [ring(centre, 2, 4)[::-1]], "crs": large}}),
        within(rng.choice(["at", "flat"]), {"$centerSphere": [centre, math.radians(size)]}),
        {"at": {"$geoIntersects": {"$geometry": geometry()}}},
        {"at": {"$geoIntersects": {"$geometry": {"type": "Polygon", "coordinates": polygon(size)}}}},
        within("flat", {"$box": [centre, position()]}),
        within("flat", {"$center": [centre, size]}),
        within("flat", {"$polygon": [position() for _ in range(4)]}),
    ])  # fmt: skip


def nearest():
    """Returns the argument of a `$geoNear`."""
    key, near, degree = rng.choice([("at", point(), EARTH_M / 57.3), ("at", position(), 1 / 57.3), ("flat", position(), 1)])
    limits = {name: rng.uniform(0, most) * degree for name, most in [("minDistance", 2), ("maxDistance", 9)] if rng.random() < 0.4}
    query = rng.choice([{}, {"kind": rng.randrange(4)}])
    return {"near": near, "key": key, "spherical": key == "at", "query": query, "distanceField": "d", **limits}


def check_random_queries():
    found_any = 0
    for _ in range(int(sys.argv[2])):
        if rng.random() < 0.6:
            query = area() | rng.choice([{}, {"kind": rng.randrange(4)}])
            ids = lambda of: sorted(it["_id"] for it in of.find(query, {"_id": 1}))
            expected = ids(plain)
            for other in indexed:
                assert ids(other) == expected, (other, query, set(ids(other)) ^ set(expected))
        else:
            stage, limit = nearest(), rng.choice([1, 5, 40])
            distances = lambda of, *stages: [it["d"] for it in of.aggregate([{"$geoNear": stage}, *stages])]
            expected = distances(whole)[:limit]
            for other in indexed:
                found = distances(other, {"$limit": limit})
                is_close = all(math.isclose(*pair, rel_tol=1e-6) for pair in zip(found, expected))
                assert is_close and len(found) == len(expected), (other, stage, found, expected)
        found_any += bool(expected)
    assert found_any > int(sys.argv[2]) // 2, found_any


def check_nearest_points():
    shops, here = client.geo.shops, {"$near": {"$geometry": {"type": "Point", "coordinates": [0, 0]}}}
    shops.insert_many({"_id": n, "at": moved((0, 0), (n + 1) / 5000, n)} for n in range(2000))
    with fails(291):
        list(shops.find({"at": here}))
    shops.create_index([("at", "2dsphere")])
    with fails(16755):
        shops.insert_one({"at": [200, 0]})
    with fails(5626500):
        shops.count_documents({"at": here})
    assert [shop["_id"] for shop in shops.find({"at": here})] == list(range(2000))
    assert client.geo.command("count", "shops", query={"at": here})["n"] == 2000
    examined = shops.find({"at": here}).limit(10).explain()["executionStats"]["totalKeysExamined"]
    assert 10 <= examined < 40, examined
    client.admin.command("split", "geo.shops", middle={"_id": 1})
    for expected in range(3):
        assert shops.find_one_and_delete({"at": here})["_id"] == expected
    with client.start_session() as session, session.start_transaction():
        shops.insert_one({"_id": "new", "at": [0, 0]}, session=session)
        assert [it["_id"] for it in shops.find({"at": here}, limit=2, session=session)] == ["new", 3]
    near = {"$geoNear": {"near": "$$from", "key": "at", "spherical": True, "distanceField": "d"}}
    join = {"from": "shops", "let": {"from": "$at"}, "pipeline": [near, {"$limit": 1}], "as": "nearest"}
    assert next(shops.aggregate([{"$match": {"_id": 9}}, {"$lookup": join}]))["nearest"][0]["_id"] == 9


def check_writes_and_limits():
    places, origin = client.geo.writes, {"$near": [0, 0]}
    places.create_index([("at", "2d")])
    places.insert_many([{"_id": 1, "at": [[0, 0], [5, 0]], "price": 9}, {"_id": 2, "at": [50, 50], "price": 1}])
    with client.start_session() as session, session.start_transaction():
        cheapest = places.find_one_and_update({"at": origin}, {"$inc": {"n": 1}}, sort=[("price", 1)], session=session)
    assert cheapest["_id"] == 2
    assert places.delete_many({"at": origin | {"$minDistance": 3}}).deleted_count == 1
    zigzag = [[n % 2 * 10, n / 1e6] for n in range(2001)] + [[-1, 1], [0, 0]]
    with fails(2):
        places.find_one({"at": {"$geoWithin": {"$geometry": {"type": "Polygon", "coordinates": [zigzag]}}}})
    circle = [moved((1, 1), 3, math.tau * (n % 3000) / 3000) for n in range(3001)]
    assert places.find_one({"at": {"$geoWithin": {"$geometry": {"type": "Polygon", "coordinates": [circle]}}}})


def primary(address):
    mongod = MongoClient(address, directConnection=True)
    if "setName" not in mongod.admin.command("hello"):
        mongod.admin.command("replSetInitiate")
    until(lambda: mongod.admin.command("hello")["isWritablePrimary"], "mongod has no primary")
    return mongod


client = MongoClient(sys.argv[1], directConnection=True)
plain, whole, split = client.geo.plain, client.geo.whole, client.geo.split
indexed = [whole, split] + [primary(address).geo.places for address in sys.argv[3:]]
documents = [{"_id": n, "kind": n % 4, "at": rng.choice([geometry, geometry, position])(), "flat": position()} for n in range(300)]
for collection in [plain, *indexed]:
    collection.insert_many([*documents, {"_id": 300, "kind": 0}])
for collection in indexed:
    collection.create_index([("kind", 1), ("at", "2dsphere")] if collection is split else [("at", "2dsphere")])
    collection.create_index([("flat", "2d"), ("kind", 1)])
client.admin.command("split", "geo.split", middle={"_id": 150})
check_random_queries()
check_nearest_points()
check_writes_and_limits()
