"""The documents, which are the same for all systems and in every run."""

import itertools
import json
import random
from functools import cached_property
from pathlib import Path

import bson
from bson.raw_bson import RawBSONDocument

FLIGHTS = 336_776
MOVIES = 36_273
# The large collection has this many times the memory limit.
LARGE_FACTOR = 10
LARGE_DOCUMENT_BYTES = 4096


def generated_movies():
    rng = random.Random(1)
    words = ["murder", "detective", *(f"word{number}" for number in range(5000))]
    while True:
        cast = [f"Actor {rng.randrange(30_000)}" for _ in range(rng.randrange(8))]
        yield {"cast": cast, "extract": " ".join(rng.choices(words, k=55))}


def encoded(documents, count):
    """Numbers and encodes the documents beforehand, so that the client does not limit a load."""
    numbered = zip(range(count), documents)
    return [RawBSONDocument(bson.encode({**fields, "_id": number})) for number, fields in numbered]


class Data:
    def __init__(self, plan):
        self.scale, self.directory = plan["scale"], Path(plan["dir"])
        self.large_count = self.scaled(LARGE_FACTOR * plan["limit_bytes"] / LARGE_DOCUMENT_BYTES)

    def scaled(self, count):
        return max(1, round(count * self.scale))

    def lines(self, name):
        """Returns the documents of a file, repeated without end."""
        return map(json.loads, itertools.cycle((self.directory / name).read_bytes().splitlines()))

    @cached_property
    def flights(self):
        return encoded(self.lines("flights.ndjson"), self.scaled(FLIGHTS))

    @cached_property
    def movies(self):
        is_real = (self.directory / "movies.ndjson").exists()
        movies = self.lines("movies.ndjson") if is_real else generated_movies()
        return encoded(movies, self.scaled(MOVIES))

    def flight(self, number):
        return bson.decode(self.flights[number].raw)

    def random_flights(self, count):
        numbers = random.Random(2).choices(range(len(self.flights)), k=self.scaled(count))
        return [self.flight(number) for number in numbers]

    @staticmethod
    def large(number):
        """Returns a document of the large collection. It cannot be compressed."""
        rng = random.Random(number)
        fields = {"_id": number, "key": rng.getrandbits(62), "kind": number % 16, "n": 0}
        return {**fields, "payload": rng.randbytes(LARGE_DOCUMENT_BYTES - 59)}
