"""Write and read a key over a plain socket, using the protocol in docs/reference/wire.md.

kvorum up
python examples/plain_sockets.py
"""

import os
import socket
import struct
from typing import BinaryIO

import msgspec

DEFAULT_TABLE = b"default\0"


def send(node: socket.socket, payload: bytes) -> None:
    node.sendall(struct.pack("<I", len(payload)) + payload)


def receive(stream: BinaryIO) -> bytes:
    size = struct.unpack("<I", stream.read(4))[0]
    return stream.read(size)


def main() -> None:
    host, port = os.environ.get("KVORUM_NODES", "127.0.0.1:7401").split(",")[0].rsplit(":", 1)
    with socket.create_connection((host, int(port))) as node, node.makefile("rb") as stream:
        send(node, b"\x01" + msgspec.msgpack.encode([1, 1, 1, "client"]))
        welcome = msgspec.msgpack.decode(receive(stream)[1:])
        steady = welcome[13]

        key, value = b"alice", b"book"
        settings = (0, 255, 255)  # use the table's w, durability and sloppy settings
        lengths = (0, 0, 0, 0)  # no content type, sort key or context
        put_id = (b"client-1", 1, steady, 1)
        head = (0x30, 4, len(key), 1, *settings, *lengths, DEFAULT_TABLE, *put_id, 0)
        send(node, struct.pack("<BBHIBBBBHHI8s8sQQQQ", *head) + key + value)
        print("put:", "written" if receive(stream)[0] == 0x40 else "not written")

        head = (0x31, 0, len(key), 2, 0, 255, 0, DEFAULT_TABLE)
        send(node, struct.pack("<BBHIBBH8s", *head) + key)
        print("get:", receive(stream)[-len(value) :].decode())


if __name__ == "__main__":
    main()
