"""Writes before and during a fault, and reads everything back after the fault has healed.

The other rows ask only whether a call succeeds, so they would count a refusal that turns into a
destructive write as an improvement. Here, each write that was acknowledged must have its effect,
and each that was refused must have none. In a network partition, a second client changes the same
keys among the other nodes, so that the replicas on the application's side become outdated.
"""

from collections.abc import Callable, Iterator
from enum import Enum, auto
from functools import partial
from typing import Any, Final

import kvorum
from tests.outages import dynamodb_calls
from tests.outages.application import Application
from tests.outages.cluster import DynamoDBError
from tests.outages.rule import Cause, Loss
from tests.outages.situations import Situation

NAME: Final = "read back after healing"
BEFORE: Final = b"before"
DURING: Final = b"during"
PLAIN_TABLES: Final = ("siblings", "lww", "strict", "atomic", "r3-w1")
CART_SECONDS: Final = 90  # Long enough to outlast the injection of any fault.
LONG_SECONDS: Final = 3600


class Outcome(Enum):
    ACKNOWLEDGED = auto()
    REFUSED = auto()
    UNKNOWN = auto()


def attempt(write: Callable[[], object]) -> Outcome:
    try:
        write()
    except (kvorum.OutcomeUnknown, kvorum.NoNodeReachable, DynamoDBError):
        return Outcome.UNKNOWN
    except kvorum.Refused:
        return Outcome.REFUSED
    return Outcome.ACKNOWLEDGED


def possible(outcome: Outcome, if_applied: Any, otherwise: Any) -> list[Any]:
    """Return the states that a write with this outcome can leave."""
    if outcome is Outcome.UNKNOWN:
        return [if_applied, otherwise]
    return [if_applied if outcome is Outcome.ACKNOWLEDGED else otherwise]


class ReadBack:
    """One run. Its records have sort keys, so that they share the owners of the table's key."""

    def __init__(self, app: Application, situation: Situation) -> None:
        self._app = app
        self._situation = situation
        self._outcomes: dict[str, Outcome] = {}
        self._losses: list[Loss] = []
        self._cart_expires_at = 0

    def run(self) -> list[Loss]:
        app, situation, cluster = self._app, self._situation, self._app.cluster
        app.connect()
        self._write_before()
        if situation.old_client:
            app.use_all_tables()
        else:
            app.client.close()
        cluster.inject(situation)
        if not situation.old_client:
            app.connect()
        for name, write in self._independent_writes():
            self._outcomes[name] = attempt(write)
        self._check_visibility()
        if situation.cut_off:
            self._write_on_other_side()
        for name, write in self._dependent_writes():
            self._outcomes[name] = attempt(write)
        app.client.close()
        cluster.repair()
        app.connect()
        self._check_independent_writes()
        self._check_dependent_writes()
        return self._losses

    def _at(self, table: str, sort_key: str) -> tuple[str, str]:
        return self._app.keys[table], sort_key

    def _elements(self, table: str, sort_key: str) -> Any:
        return self._app.open(table)[self._at(table, sort_key)]

    def _call(self, table: str, method: str, sort_key: str, *arguments: Any, **options: Any) -> Any:
        call = getattr(self._app.open(table), method)
        return call(self._app.keys[table], *arguments, sort_key=sort_key, **options)

    # Writes.

    def _write_before(self) -> None:
        for table in PLAIN_TABLES:
            for sort_key in ("kept", "replaced", "deleted"):
                self._call(table, "set", sort_key, BEFORE)
        self._elements("set-w1", "changed").add("kept", "removed")
        self._elements("map-w1", "changed").update({"kept": 1, "removed": 1})
        self._elements("counter-w1", "changed").add(10)
        self._call("lww", "set", "balance", b"100")
        self._call("siblings", "set", "token", BEFORE, ttl_seconds=LONG_SECONDS)
        self._elements("map-w1", "cart").change({"book": 1}, ttl_seconds=CART_SECONDS)
        self._app.cluster.sleep(1)
        self._cart_expires_at = self._app.cluster.now + CART_SECONDS * 1_000_000

    def _independent_writes(self) -> Iterator[tuple[str, Callable[[], object]]]:
        """Yield the writes that no other client interferes with."""
        yield "map-w1", partial(self._elements("map-w1", "changed").change, {"new": 1}, ["removed"])
        yield "set-w1", partial(self._elements("set-w1", "changed").change, ["new"], ["removed"])
        yield "counter-w1", partial(self._elements("counter-w1", "changed").add, 1)
        for table in PLAIN_TABLES:
            options = {"w": 1} if table == "lww" else {}
            yield f"{table} set", partial(self._call, table, "set", "replaced", DURING, **options)
            yield f"{table} delete", partial(self._call, table, "delete", "deleted", **options)
        item = {**dynamodb_calls.key(self._app), "note": {"S": "during"}}
        yield "PutItem", partial(self._app.dynamodb, "PutItem", **dynamodb_calls.ORDERS, Item=item)

    def _write_on_other_side(self) -> None:
        app, situation = self._app, self._situation
        excluded = situation.cut_off + situation.beside
        own, beside = app.client, next(one for one in situation.shape.nodes if one not in excluded)
        with app.cluster.connect(beside) as app.client:
            cart = self._elements("map-w1", "cart")
            for name, write in {
                "deposit": partial(self._call, "lww", "update", "balance", _adding(10)),
                "revoke": partial(self._call, "siblings", "delete", "token"),
                "renew": partial(_add_to_cart, cart, "pen"),
            }.items():
                self._outcomes[name] = attempt(write)
        app.client = own
        app.cluster.sleep(max(self._cart_expires_at - app.cluster.now, 0) / 1e6)

    def _dependent_writes(self) -> Iterator[tuple[str, Callable[[], object]]]:
        """Yield the writes whose effect depends on what their read finds."""
        yield "increment", partial(self._call, "lww", "update", "balance", _adding(1), w=1)
        yield "touch", partial(self._call, "siblings", "touch", "token", LONG_SECONDS, w=1)
        if "renew" in self._outcomes:
            yield "add", partial(_add_to_cart, self._elements("map-w1", "cart"), "lamp")

    # Checks.

    def _expect(
        self, what: str, found: object, allowed: list[Any], cause: Cause = Cause.NOTHING
    ) -> None:
        if found not in allowed:
            text = f"{what} is {found!r} instead of {' or '.join(map(repr, allowed))}"
            self._losses.append(Loss(text, cause))

    def _check_visibility(self) -> None:
        """While the fault lasts, a read that succeeds must show the application's own change."""
        self._app.cluster.sleep(1)  # With w=1, the other replicas need a moment.
        read: dict[str, int] = {}
        outcome = attempt(lambda: read.update(self._elements("map-w1", "changed").read()))
        if outcome is self._outcomes["map-w1"] is Outcome.ACKNOWLEDGED:
            self._expect(
                "during the fault, the added field", read.get("new"), [1], Cause.STALE_READ
            )

    def _check_independent_writes(self) -> None:
        outcomes = self._outcomes
        for table in PLAIN_TABLES:
            kept, replaced, deleted = (
                set(self._call(table, "get", one).values) for one in ("kept", "replaced", "deleted")
            )
            self._expect(f"the untouched value in {table}", kept, [{BEFORE}])
            is_set = possible(outcomes[f"{table} set"], True, False)
            self._expect(f"the new value in {table}", DURING in replaced, is_set)
            states = possible(outcomes[f"{table} set"], {DURING}, {BEFORE})
            self._expect(
                f"the replaced key in {table}", replaced, states, _unseen(DURING in replaced)
            )
            states = possible(outcomes[f"{table} delete"], set(), {BEFORE})
            self._expect(f"the deleted key in {table}", deleted, states, _unseen(bool(deleted)))
        for table in ("set-w1", "map-w1"):
            found = set(self._elements(table, "changed").read())
            states = possible(outcomes[table], {"kept", "new"}, {"kept", "removed"})
            self._expect(table, found, states, _unseen(found == {"kept", "new", "removed"}))
        total = self._elements("counter-w1", "changed").read()
        self._expect("the counter", total, possible(outcomes["counter-w1"], 11, 10))
        request = dynamodb_calls.order(self._app)
        item = self._app.dynamodb("GetItem", **request, ConsistentRead=True)["Item"]
        self._expect("the note", "note" in item, possible(outcomes["PutItem"], True, False))

    def _check_dependent_writes(self) -> None:
        deposit, revoke, renew, add = (
            self._outcomes.get(name, Outcome.REFUSED)
            for name in ("deposit", "revoke", "renew", "add")
        )
        balances = [
            100 + deposited + incremented
            for deposited in possible(deposit, 10, 0)
            for incremented in possible(self._outcomes["increment"], 1, 0)
        ]
        balance = int(self._call("lww", "get", "balance").value)
        self._expect("the balance", balance, balances, Cause.STALE_READ)
        token = self._call("siblings", "get", "token").values
        cause = Cause.STALE_READ if token else Cause.NOTHING
        self._expect("the token", token, possible(revoke, (), (BEFORE,)), cause)
        cart = set(self._elements("map-w1", "cart").read())
        if renew is Outcome.ACKNOWLEDGED:
            cause = Cause.UNSEEN_RENEWAL
            self._expect("the book in the renewed cart", "book" in cart, [True], cause)
            self._expect("the pen", "pen" in cart, [True])
        self._expect("the lamp", "lamp" in cart, possible(add, True, False))


def _unseen(has_survivor: bool) -> Cause:
    return Cause.UNSEEN if has_survivor else Cause.NOTHING


def _adding(amount: int) -> Callable[[tuple[bytes, ...]], bytes]:
    return lambda values: b"%d" % (int(values[0] if values else 0) + amount)


def _add_to_cart(cart: Any, item: str) -> None:
    cart.change({item: 1}, ttl_seconds=LONG_SECONDS, extend_only=True)
