"""Hosts of a network of their own: namespaces on one bridge, cut, slowed and made to lose packets.

    with Hosts(["a", "b", "c", "client"]) as hosts:
        hosts.enter("a")              # the words that run a command there
        hosts.cut("a", "b")           # nothing passes either way; hosts.heal() ends all cuts
        hosts.cut_one_way("a", "b")   # what a sends never reaches b
        hosts.lose("c", 0.2)          # a fifth of what reaches c is lost
        hosts.delay("c", 0.02)        # and what is not comes late
        hosts.set_apart(0.04, ["a"], ["b", "c"])   # so far, one way

The bridge stands in a namespace too, so nothing of it can be reached from outside, and all of it
goes when the block ends. Tests that use it need root, namespaces and a
packet filter.
"""

import os
import subprocess
import sys
from collections.abc import Iterable, Sequence
from itertools import count, permutations
from typing import Self

ADDRESS = "10.77.0.{}"
FIRST = 11

_networks = count()  # of this process


class Hosts:
    """One network and its hosts, by name."""

    def __init__(self, names: list[str]) -> None:
        self._prefix = f"kvorum-{os.getpid()}-{next(_networks)}-"
        self._names = list(names)
        self._delays: dict[str, subprocess.Popen[bytes]] = {}
        self.address = {name: ADDRESS.format(FIRST + i) for i, name in enumerate(names)}

    def __enter__(self) -> Self:
        hub = self._space("hub")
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

    def _space(self, name: str) -> str:
        return self._prefix + name

    def _add(self, name: str, hub: str) -> None:
        space = self._space(name)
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
                ["ip", "netns", "del", self._space(name)], capture_output=True, check=False
            )

    def enter(self, name: str) -> list[str]:
        """What stands before a command that is to run on this host.

        Not ``ip netns exec``: its mounts would keep file systems alive that others have unmounted.
        """
        return ["nsenter", f"--net=/run/netns/{self._space(name)}", "--"]

    # What befalls the network.

    def cut_one_way(self, sender: str, target: str) -> None:
        """What ``sender`` sends no longer reaches ``target``; connections stay, and hang."""
        self._drop(target, "-s", self.address[sender])

    def cut(self, one: str, other: str) -> None:
        self.cut_one_way(one, other)
        self.cut_one_way(other, one)

    def isolate(self, name: str, *others: str) -> None:
        """Cut one host off from these."""
        for other in others:
            self.cut(name, other)

    def cut_apart(self, *sides: list[str]) -> None:
        """Let nothing pass from one side to another."""
        self.cut_paths(_between(sides))

    def join(self, *sides: list[str]) -> None:
        """Let pass again what ``cut_apart`` has cut."""
        self.mend_paths(_between(sides))

    def cut_paths(self, paths: Iterable[tuple[str, str]]) -> None:
        """Let nothing pass from the first to the second host of each pair."""
        for target, senders in self._by_target(paths):
            self._drop(target, "-s", senders)

    def _by_target(self, paths: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """The addresses of the senders to each host, as the packet filter takes them."""
        senders: dict[str, list[str]] = {}
        for sender, target in paths:
            senders.setdefault(target, []).append(self.address[sender])
        return [(target, ",".join(addresses)) for target, addresses in senders.items()]

    def mend_paths(self, paths: Iterable[tuple[str, str]]) -> None:
        """Let pass again what ``cut_paths`` has cut."""
        for target, senders in self._by_target(paths):
            _run(*self.enter(target), "iptables", "-D", "INPUT", "-s", senders, "-j", "DROP")

    def heal(self) -> None:
        """Everything passes again; losses and delays end too."""
        for name in self._names:
            _run(*self.enter(name), "iptables", "-F", "INPUT")
        for process in self._delays.values():
            _end(process)
        self._delays.clear()

    def _drop(self, name: str, *which: str) -> None:
        """Drop some of the packets that reach a host, before any of them is held up."""
        _run(*self.enter(name), "iptables", "-I", "INPUT", *which, "-j", "DROP")

    def lose(self, name: str, share: float) -> None:
        """Drop a random share of the packets that reach a host."""
        self._drop(name, "-m", "statistic", "--mode", "random", "--probability", str(share))

    def set_apart(self, seconds: float, *zones: list[str]) -> None:
        """Let every packet between two zones take so long."""
        for zone in zones:
            others = [name for other in zones if other is not zone for name in other]
            for name in zone:
                self.delay(name, seconds, *others)

    def delay(self, name: str, seconds: float, *senders: str) -> None:
        """Hold every packet that reaches a host for so long, or those of some senders."""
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
        which = ["-s", ",".join(self.address[each] for each in senders)] if senders else []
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
    """The paths from each side to the others."""
    side_of = {name: place for place, side in enumerate(sides) for name in side}
    return [
        (one, other) for one, other in permutations(side_of, 2) if side_of[one] != side_of[other]
    ]


def _end(process: "subprocess.Popen[bytes]") -> None:
    process.kill()
    process.wait()
    assert process.stdout is not None
    process.stdout.close()


def _run(*command: str, text: str = "") -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()}"
