"""Assertions and raw messages for the tests of MongoDB's protocol."""

import contextlib
import select
import socket
import struct

import bson
from pymongo.errors import OperationFailure


@contextlib.contextmanager
def fails(code):
    """Asserts that the block fails with this code."""
    try:
        yield
    except OperationFailure as error:
        assert error.code == code, error
    else:
        raise AssertionError(f"expected error {code}")


def message(opcode, payload):
    return struct.pack("<iiii", 16 + len(payload), 1, 0, opcode) + payload


def op_msg(body, flags=0):
    body = body if isinstance(body, bytes) else bson.encode(body | {"$db": "test"})
    return message(2013, struct.pack("<IB", flags, 0) + body)


class Raw:
    """A connection without a driver."""

    def __init__(self, server, tls=None):
        host, port = server.split(":")
        plain = socket.create_connection((host, int(port)), timeout=60)
        self.socket = tls.wrap_socket(plain, server_hostname=host) if tls else plain
        self.input = self.socket.makefile("rb")

    def exchange(self, data):
        """Sends bytes, and returns the next reply, or None if the server has closed."""
        try:
            self.socket.sendall(data)
            header = self.input.read(16)
        except ConnectionError:
            return None
        if not header:
            return None
        length, _, _, opcode = struct.unpack("<iiii", header)
        return bson.decode(self.input.read(length - 16)[{1: 20, 2013: 5}[opcode] :])

    def command(self, body):
        return self.exchange(op_msg(body))

    def admin(self, command):
        return self.exchange(op_msg(bson.encode(command | {"$db": "admin"})))

    def running(self, namespace):
        """Returns the ids of the commands that run on a collection."""
        return [it["opid"] for it in self.admin({"currentOp": 1, "ns": namespace})["inprog"]]

    def is_readable(self):
        return bool(select.select([self.socket], [], [], 0)[0])
