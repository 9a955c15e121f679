"""Answers DNS queries from the EndpointSlices.

There is no kube-proxy, so the name of a Service resolves to one of its ready pods, at random.
"""

import random
import socket
import struct

from tests.support.kubernetes.api import Object

HEADER = struct.Struct("!2s5H")
FOUND, NO_SUCH_NAME = 0x8580, 0x8583
TYPE_A = b"\0\1"
# A pointer to the queried name, the type, the class, the time to live and the address's length.
RECORD_HEAD = struct.pack("!HHHIH", 0xC000 + HEADER.size, 1, 1, 0, 4)


class DnsServer:
    def __init__(self) -> None:
        self._slices: dict[str, list[tuple[str, str]]] = {}

    def on_endpoints(self, item: Object, is_gone: bool) -> None:
        metadata = item["metadata"]
        service = metadata["labels"]["kubernetes.io/service-name"]
        domain = f"{service}.{metadata['namespace']}.svc.cluster.local"
        endpoints = [] if is_gone else item.get("endpoints") or []
        ready = [each for each in endpoints if each["conditions"].get("ready")]
        # Like kube-proxy, fall back to terminating pods that still serve.
        serving = ready or [each for each in endpoints if each["conditions"].get("serving")]
        self._slices[metadata["uid"]] = [(domain, each["addresses"][0]) for each in serving] + [
            (f"{each.get('hostname')}.{domain}", each["addresses"][0]) for each in ready
        ]

    def serve(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind(("127.0.0.1", 53))
            while True:
                query, sender = server.recvfrom(512)
                server.sendto(self._response(query), sender)

    def _response(self, query: bytes) -> bytes:
        labels, end = [], HEADER.size
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        wanted, slices = ".".join(labels), list(self._slices.values())
        found = [address for rows in slices for name, address in rows if name == wanted]
        record = b""
        if found and query[end + 1 : end + 3] == TYPE_A:
            record = RECORD_HEAD + socket.inet_aton(random.choice(found))
        header = HEADER.pack(query[:2], FOUND if found else NO_SUCH_NAME, 1, bool(record), 0, 0)
        return header + query[HEADER.size : end + 5] + record
