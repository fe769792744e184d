"""A proxy that records the requests of drivers and can intercept a reply."""

import socket
import struct
import threading
import time
import zlib
from collections import namedtuple
from contextlib import suppress

import bson

OP_COMPRESSED, OP_MSG = 2012, 2013
COMPRESSORS = ["noop", "snappy", "zlib", "zstd"]

# `name` and `body` are empty for OP_QUERY and for compressors other than zlib.
Request = namedtuple("Request", "name body compressor")


def int32(data, at):
    return struct.unpack_from("<i", data, at)[0]


def messages(connection):
    with connection.makefile("rb") as stream:
        while len(head := stream.read(4)) == 4:
            yield head + stream.read(int32(head, 0) - 4)


def parse(message):
    opcode, payload, compressor = int32(message, 12), message[16:], None
    if opcode == OP_COMPRESSED and (compressor := COMPRESSORS[payload[8]]) == "zlib":
        opcode, payload = int32(payload, 0), zlib.decompress(payload[9:])
    if opcode != OP_MSG:
        return Request("", {}, compressor)
    at = 5
    while payload[at - 1] != 0:  # Skips document sequences.
        at += int32(payload, at) + 1
    body = bson.decode(payload[at : at + int32(payload, at)])
    return Request(next(iter(body)), body, compressor)


class Intercepted(Exception):
    """Closes a connection in place of a reply."""


def spawn(function, *args):
    threading.Thread(target=function, args=args, daemon=True).start()


def forward(source, sink, inspect):
    """Forwards messages until a side closes or `inspect` raises Intercepted."""
    with suppress(Intercepted):
        with suppress(OSError):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for message in messages(source):
                inspect(message)
                sink.sendall(message)
        time.sleep(0.5)  # When a node dies, the intercepted connection closes first.
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


class Proxy:
    def __init__(self, target, requests):
        self.target, self.requests = target, requests
        # By command name: a function that is called once, with the bodies of a request and of
        # its reply. The driver then gets a closed connection instead of that reply.
        self.intercept = {}
        self.transaction_errors = []  # The replies to commands that failed in a transaction.
        listener = socket.create_server(("127.0.0.1", 0))
        self.port = listener.getsockname()[1]
        spawn(self.accept, listener)

    def accept(self, listener):
        while True:
            spawn(self.serve, listener.accept()[0])

    def serve(self, client):
        request = None

        def on_request(message):
            nonlocal request
            request = parse(message)
            self.requests.append(request)

        def on_reply(message):
            if "autocommit" in request.body and not (reply := parse(message).body)["ok"]:
                self.transaction_errors.append(reply)
            if function := self.intercept.pop(request.name, None):
                function(request.body, parse(message).body)
                raise Intercepted

        with suppress(OSError), client:
            with socket.create_connection(("127.0.0.1", self.target)) as server:
                spawn(forward, client, server, on_request)
                forward(server, client, on_reply)
