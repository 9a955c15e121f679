"""Delays the packets in netfilter queue 7: ``python -m tests.support.network.delay SECONDS``.

The kernels of test machines often lack the netem queueing discipline, so this program receives each
packet from netfilter and accepts it later. It speaks netlink directly. A message consists of a
header, a queue number and attributes; see linux/netfilter/nfnetlink_queue.h.

The program shares the CPU with the nodes, so it minimizes its work. It asks the kernel not to split
large writes into packets of 1,500 bytes, and accepts all due packets with a single verdict.
"""

import os
import select
import socket
import sys
import time
from collections import deque
from struct import Struct

QUEUE = 7
NETLINK_NETFILTER = 12
PACKET, CONFIG, VERDICT_UP_TO = 0x0300, 0x0302, 0x0303
REQUEST = 1
BIND = 1
COPY_META = 1
ACCEPT = 1
PACKET_HEADER, VERDICT_HEADER = 1, 2  # The attribute types of packet messages and verdict messages.
# The attribute types of configuration messages.
COMMAND, PARAMETERS, LENGTH_MAX, MASK, FLAGS = 1, 2, 3, 4, 5
# NFQA_CFG_F_GSO, which keeps the kernel from segmenting large packets.
NO_SEGMENTATION = (4).to_bytes(4, "big")
WAITING_MAX = 100_000

_header = Struct("=IHHII")
_queue = Struct("!BBH")
_attribute = Struct("=HH")
_packet_id = Struct("!I")


def message(kind: int, attributes: dict[int, bytes]) -> bytes:
    """Encode a netlink message for the queue."""
    content = _queue.pack(socket.AF_UNSPEC, 0, QUEUE)
    for attribute, body in attributes.items():
        content += _attribute.pack(_attribute.size + len(body), attribute)
        content += body + bytes(-len(body) % 4)
    return _header.pack(_header.size + len(content), kind, REQUEST, 0, 0) + content


def packet_ids(data: bytes) -> list[bytes]:
    """Return the packet ids in data received from the kernel."""
    ids: list[bytes] = []
    position = 0
    while position + _header.size <= len(data):
        length, kind, _, _, _ = _header.unpack_from(data, position)
        if kind == PACKET:
            at = position + _header.size + _queue.size
            while at < position + length:
                size, attribute = _attribute.unpack_from(data, at)
                if attribute & 0x7FFF == PACKET_HEADER:
                    start = at + _attribute.size
                    ids.append(data[start : start + _packet_id.size])
                at += (size + 3) & ~3
        position += (length + 3) & ~3
    return ids


def main(seconds: float) -> None:
    # Raise the priority, because on a busy machine packets would be delayed too long or dropped.
    os.setpriority(os.PRIO_PROCESS, 0, -15)
    netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
    netlink.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    netlink.bind((0, 0))
    netlink.send(message(CONFIG, {COMMAND: bytes((BIND, 0, 0, socket.AF_INET))}))
    netlink.send(message(CONFIG, {PARAMETERS: b"\0\0\0\0" + bytes((COPY_META,))}))
    netlink.send(message(CONFIG, {LENGTH_MAX: WAITING_MAX.to_bytes(4, "big")}))
    netlink.send(message(CONFIG, {MASK: NO_SEGMENTATION, FLAGS: NO_SEGMENTATION}))
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        pause = max(waiting[0][0] - time.monotonic(), 0) if waiting else None
        readable, _, _ = select.select([netlink], [], [], pause)
        if readable:
            due = time.monotonic() + seconds
            waiting.extend((due, packet_id) for packet_id in packet_ids(netlink.recv(1 << 20)))
        last = b""
        while waiting and waiting[0][0] <= time.monotonic():
            _, last = waiting.popleft()
        if last:
            netlink.send(message(VERDICT_UP_TO, {VERDICT_HEADER: ACCEPT.to_bytes(4, "big") + last}))


if __name__ == "__main__":
    main(float(sys.argv[1]))
