"""The clusters and their faults, as plain data. A string such as "ab" names several nodes."""

from dataclasses import dataclass
from typing import Final

TIMEOUT_SECONDS: Final = 10  # The clients' default timeout, which the calls that wait use too.
SHORT_OUTAGE_SECONDS: Final = 5


@dataclass(frozen=True)
class Shape:
    name: str
    machines: tuple[str, ...]
    # The owners of the keys that the calls use. The first one leads their Raft group.
    key_owners: str
    secondary_region: str = ""
    has_users: bool = False
    never_started: str = ""  # The application creates its tables without these nodes.

    @property
    def nodes(self) -> str:
        return "".join(self.machines)


@dataclass(frozen=True)
class Situation:
    shape: Shape
    fault: str
    # The client is on this node's side of a network partition, and sends DynamoDB calls to it.
    beside: str
    dead: str = ""
    frozen: str = ""
    cut_off: str = ""  # These nodes reach each other, but no others.
    reaches_all: bool = False  # Whether the client also reaches the nodes on the other side.
    # These two nodes reach all others, but not each other. Each call is preceded by repeated
    # requests to the same partitions, because only the later ones would wait for an election.
    broken_link: str = ""
    # These nodes start again after the faults above, with their old disks or with empty ones.
    restarted: str = ""
    new_disk: str = ""
    power_loss: bool = False  # Whether the dead and the restarted nodes lose power together.
    # Whether the client has connected, and used all tables, before the fault.
    old_client: bool = False
    # Whether the call begins at the moment of the fault, so that no node has noticed the fault.
    sudden: bool = False
    # Whether the dead nodes return ``SHORT_OUTAGE_SECONDS`` after the call has begun.
    short: bool = False

    @property
    def name(self) -> str:
        return f"{self.shape.name}, {self.fault}" + ", old client" * self.old_client


ONE: Final = Shape("1 node", ("a",), "a")
TWO: Final = Shape("2 nodes", tuple("ab"), "ab")
THREE: Final = Shape("3 nodes", tuple("abc"), "abc")
NEW: Final = Shape("3 new nodes", tuple("abc"), "abc", never_started="c")
SECURE: Final = Shape("3 secure nodes", tuple("abc"), "abc", has_users=True)
SIX: Final = Shape("6 nodes", tuple("abcdef"), "cde")  # The voters are a, b and c.
TWO_MACHINES: Final = Shape("2 machines", ("ab", "cd"), "abc")
THREE_MACHINES: Final = Shape("3 machines", ("ab", "cd", "ef"), "ace")
REGIONS: Final = Shape("2 regions", tuple("abcdef"), "abc", secondary_region="def")

ALL_BUT_ONE: Final = "all crash, and all but one return"
SITUATIONS: Final = (
    Situation(ONE, "healthy", "a"),
    Situation(ONE, "dead", "a", dead="a", old_client=True),
    Situation(ONE, "frozen", "a", frozen="a", old_client=True),
    Situation(ONE, "just restarted", "a", restarted="a", old_client=True, sudden=True),
    Situation(TWO, "voter dead", "b", dead="a"),
    Situation(TWO, "non-voter dead", "a", dead="b"),
    Situation(TWO, "voter on a new disk", "a", new_disk="a"),
    Situation(THREE, "healthy", "c"),
    Situation(THREE, "one dead", "c", dead="a"),
    Situation(THREE, "one just killed", "c", dead="a", old_client=True, sudden=True),
    Situation(THREE, "one frozen", "c", frozen="a"),
    Situation(THREE, "one just frozen", "c", frozen="a", old_client=True, sudden=True),
    Situation(THREE, "one just restarted", "a", restarted="a", old_client=True, sudden=True),
    Situation(THREE, "all just restarted", "c", restarted="abc", sudden=True),
    Situation(THREE, "one dead, one restarted", "c", dead="a", restarted="b"),
    Situation(THREE, "one dead, one just restarted", "c", dead="a", restarted="b", sudden=True),
    Situation(THREE, "one dead, two restarted", "c", dead="a", restarted="bc"),
    Situation(THREE, ALL_BUT_ONE, "c", dead="a", restarted="bc", power_loss=True),
    Situation(THREE, "one just on a new disk", "a", new_disk="a", sudden=True),
    Situation(THREE, "one dead, one on a new disk", "b", dead="a", new_disk="b"),
    Situation(THREE, "two dead", "c", dead="ab"),
    Situation(THREE, "two dead briefly", "c", dead="ab", short=True),
    Situation(THREE, "two frozen", "c", frozen="ab", old_client=True),
    Situation(THREE, "two dead, one restarted", "c", dead="ab", restarted="c"),
    Situation(THREE, "own node cut off", "c", cut_off="c"),
    Situation(THREE, "own node just cut off", "c", cut_off="c", old_client=True, sudden=True),
    Situation(THREE, "own node cut off, on a new disk", "c", cut_off="c", new_disk="c"),
    Situation(THREE, "one cut off only from its peers", "c", cut_off="a", reaches_all=True),
    Situation(
        THREE,
        "one just cut off only from its peers",
        "c",
        cut_off="a",
        reaches_all=True,
        old_client=True,
        sudden=True,
    ),
    Situation(THREE, "one link broken", "b", broken_link="ab"),
    Situation(NEW, "one never started", "a", dead="c"),
    Situation(SECURE, "one dead, one on a new disk", "b", dead="a", new_disk="b"),
    Situation(SECURE, "own node cut off, restarted", "c", cut_off="c", restarted="c"),
    Situation(SECURE, "own node cut off, on a new disk", "c", cut_off="c", new_disk="c"),
    Situation(SIX, "two owners dead", "f", dead="de"),
    Situation(SIX, "three owners dead", "f", dead="cde", old_client=True),
    Situation(SIX, "two voters dead", "f", dead="ab"),
    Situation(SIX, "cut off with two owners", "d", cut_off="de"),
    Situation(SIX, "cut off with an owner and a fallback", "f", cut_off="ef", old_client=True),
    Situation(SIX, "cut off with a fallback", "f", cut_off="f"),
    Situation(SIX, "link between owners broken", "d", broken_link="cd"),
    Situation(TWO_MACHINES, "first dead", "c", dead="ab"),
    Situation(TWO_MACHINES, "second dead", "a", dead="cd", old_client=True),
    Situation(THREE_MACHINES, "one dead", "f", dead="ab"),
    Situation(THREE_MACHINES, "one just frozen", "f", frozen="ab", old_client=True, sudden=True),
    Situation(THREE_MACHINES, ALL_BUT_ONE, "f", dead="ab", restarted="cdef", power_loss=True),
    Situation(THREE_MACHINES, "one on new disks", "a", new_disk="ab"),
    Situation(THREE_MACHINES, "own machine cut off", "f", cut_off="ef"),
    Situation(
        THREE_MACHINES, "one cut off only from its peers", "f", cut_off="ab", reaches_all=True
    ),
    Situation(REGIONS, "cut off in the primary", "a", cut_off="abc"),
    Situation(REGIONS, "cut off in the secondary", "d", cut_off="def"),
    Situation(REGIONS, "secondary dead", "a", dead="def", old_client=True),
    Situation(REGIONS, "primary dead", "d", dead="abc", old_client=True),
)
