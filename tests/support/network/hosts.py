"""Network namespaces on one bridge, with network partitions, packet loss and delays.

    with Hosts(["a", "b", "c", "client"]) as hosts:
        hosts.enter("a")              # The prefix that runs a command on host a.
        hosts.cut("a", "b")           # Drop packets in both directions, until hosts.heal().
        hosts.cut_one_way("a", "b")   # Drop packets from a to b.
        hosts.lose("c", 0.2)          # Drop a fifth of the packets to c.
        hosts.delay("c", 0.02)        # Delay the packets to c by 20 ms.
        hosts.set_apart(0.04, ["a"], ["b", "c"])   # Add 40 ms each way between the groups.

The bridge is in a namespace too, so the network is not reachable from outside. Everything is
removed when the block ends. Tests that use this module need root, namespaces and a packet filter.
"""

import os
import subprocess
import sys
from collections.abc import Iterable, Sequence
from itertools import count, permutations
from typing import Self

ADDRESS = "10.77.0.{}"
FIRST = 11

_networks = count()  # Numbers the networks of this process, to give their namespaces unique names.


class Hosts:
    """A private network of named hosts."""

    def __init__(self, names: list[str]) -> None:
        self._prefix = f"kvorum-{os.getpid()}-{next(_networks)}-"
        self._names = list(names)
        self._delays: dict[str, subprocess.Popen[bytes]] = {}
        self.address = {name: ADDRESS.format(FIRST + i) for i, name in enumerate(names)}

    def __enter__(self) -> Self:
        hub = self._namespace("hub")
        try:
            _run("ip", "netns", "add", hub)
            _run("ip", "-n", hub, "link", "add", "bridge", "type", "bridge")
            _run("ip", "-n", hub, "link", "set", "bridge", "up")
            for name in self._names:
                self._add(name, hub)
        except BaseException:
            self._remove()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._remove()

    def _namespace(self, name: str) -> str:
        return self._prefix + name

    def _add(self, name: str, hub: str) -> None:
        space = self._namespace(name)
        _run("ip", "netns", "add", space)
        link = f"to-{name}"
        _run(
            "ip",
            "-n",
            hub,
            "link",
            "add",
            link,
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            space,
        )
        _run("ip", "-n", hub, "link", "set", link, "master", "bridge", "up")
        _run("ip", "-n", space, "addr", "add", f"{self.address[name]}/24", "dev", "eth0")
        _run("ip", "-n", space, "link", "set", "eth0", "up")
        _run("ip", "-n", space, "link", "set", "lo", "up")

    def _remove(self) -> None:
        for process in self._delays.values():
            _end(process)
        for name in [*self._names, "hub"]:
            subprocess.run(
                ["ip", "netns", "del", self._namespace(name)], capture_output=True, check=False
            )

    def enter(self, name: str) -> list[str]:
        """Return the prefix that runs a command on this host.

        ``ip netns exec`` is not used, because its mount namespace would keep file systems alive
        that other tests have unmounted.
        """
        return ["nsenter", f"--net=/run/netns/{self._namespace(name)}", "--"]

    # Network faults.

    def cut_one_way(self, sender: str, target: str) -> None:
        """Drop all packets from ``sender`` to ``target``, so that open connections hang."""
        self._drop(target, "-s", self.address[sender])

    def cut(self, one: str, other: str) -> None:
        self.cut_one_way(one, other)
        self.cut_one_way(other, one)

    def isolate(self, name: str, *others: str) -> None:
        """Drop all packets between one host and each of ``others``."""
        for other in others:
            self.cut(name, other)

    def cut_apart(self, *sides: list[str]) -> None:
        """Drop all packets between different sides."""
        self.cut_paths(_between(sides))

    def join(self, *sides: list[str]) -> None:
        """Undo ``cut_apart``."""
        self.mend_paths(_between(sides))

    def cut_paths(self, paths: Iterable[tuple[str, str]]) -> None:
        """Drop all packets from the first to the second host of each pair."""
        for target, senders in self._by_target(paths):
            self._drop(target, "-s", senders)

    def _by_target(self, paths: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """Return each target with the addresses of its senders, in the syntax of iptables."""
        senders: dict[str, list[str]] = {}
        for sender, target in paths:
            senders.setdefault(target, []).append(self.address[sender])
        return [(target, ",".join(addresses)) for target, addresses in senders.items()]

    def mend_paths(self, paths: Iterable[tuple[str, str]]) -> None:
        """Undo ``cut_paths``."""
        for target, senders in self._by_target(paths):
            _run(*self.enter(target), "iptables", "-D", "INPUT", "-s", senders, "-j", "DROP")

    def heal(self) -> None:
        """End all network partitions, packet loss and delays."""
        for name in self._names:
            _run(*self.enter(name), "iptables", "-F", "INPUT")
        for process in self._delays.values():
            _end(process)
        self._delays.clear()

    def _drop(self, name: str, *which: str) -> None:
        """Drop a host's incoming packets that match an iptables rule, before any delay."""
        _run(*self.enter(name), "iptables", "-I", "INPUT", *which, "-j", "DROP")

    def lose(self, name: str, share: float) -> None:
        """Drop a random share of the packets that reach a host."""
        self._drop(name, "-m", "statistic", "--mode", "random", "--probability", str(share))

    def set_apart(self, seconds: float, *zones: list[str]) -> None:
        """Delay every packet between different zones by ``seconds``."""
        for zone in zones:
            others = [name for other in zones if other is not zone for name in other]
            for name in zone:
                self.delay(name, seconds, *others)

    def delay(self, name: str, seconds: float, *senders: str) -> None:
        """Delay a host's incoming packets by ``seconds``, or only those from ``senders``."""
        command = [
            *self.enter(name),
            sys.executable,
            "-m",
            "tests.support.network.delay",
            str(seconds),
        ]
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self._delays[name] = process
        assert process.stdout is not None
        assert process.stdout.readline(), "the delaying process has ended"
        which = ["-s", ",".join(self.address[sender] for sender in senders)] if senders else []
        _run(
            *self.enter(name),
            "iptables",
            "-A",
            "INPUT",
            *which,
            "-j",
            "NFQUEUE",
            "--queue-num",
            "7",
            "--queue-bypass",
        )


def _between(sides: Sequence[list[str]]) -> list[tuple[str, str]]:
    """Return all ordered pairs of hosts that are on different sides."""
    side_of = {name: index for index, side in enumerate(sides) for name in side}
    return [
        (sender, target)
        for sender, target in permutations(side_of, 2)
        if side_of[sender] != side_of[target]
    ]


def _end(process: "subprocess.Popen[bytes]") -> None:
    process.kill()
    process.wait()
    assert process.stdout is not None
    process.stdout.close()


def _run(*command: str, text: str = "") -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()}"
