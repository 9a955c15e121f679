"""The table of outages covers every public call, and its rule and its file work as described."""

import re
from functools import partial
from pathlib import Path

import pytest

import kvorum
from kvorum.dynamodb.operations.routes import SERVICES
from kvorum.dynamodb.operations.tables import unsupported
from kvorum.simulator.checks.availability import needs
from tests.outages import rule, situations, stored_file
from tests.outages.cluster import OutageCluster
from tests.outages.measure import CALLS, in_copy, prepare
from tests.outages.rule import OK, STALE, Partition, Placement, Quorum, Result, Rule
from tests.outages.situations import SECURE, THREE, Situation
from tests.support.api_model.parameters import CLASSES, methods_of

# The calls that have no row, by reason.
WITHOUT_ROW = {
    "needs no other node": (
        "Client.close Lock.check Lock.owned ElementTable.__setitem__ DescribeEndpoints "
        "DescribeLimits"
    ),
    "is another spelling of a read or write that has a row": (
        "Client.trace Counter.__int__ ElementTable.get_many "
        "ElementTable.keys Map.__delitem__ Map.__getitem__ Map.__len__ Map.__setitem__ Map.clear "
        "Map.items Map.keys Map.values "
        "Set.__contains__ Set.__len__ Set.isdisjoint "
        "Table.__contains__ Table.__delitem__ Table.__getitem__ "
        "Table.__setitem__ BatchExecuteStatement ExecuteStatement ExecuteTransaction"
    ),
    "concerns a single node, like statuses and local_get_many": (
        "Client.clear_rollback Client.discard_aside Client.learn_topology "
        "Client.list_aside Client.status"
    ),
    "is decided by the voters, like change_member": "Client.add_member Client.spread_replicas",
    "must not be used for nodes that will return": "Client.recover_topology",
    "reads or changes a description, like DescribeTable, ListTables and UpdateTable": (
        "DescribeTimeToLive ListStreams ListTagsOfResource TagResource UntagResource "
        "UpdateTimeToLive DescribeContinuousBackups UpdateContinuousBackups"
    ),
}


def calls_made_by(app, call):
    """Return the methods and DynamoDB operations that a row uses on a healthy cluster."""
    made = set()

    def watch(owner, name, method):
        def watched(self, *arguments, **options):
            made.add(arguments[1] if name == "dynamodb" else f"{owner.__name__}.{name}")
            return method(self, *arguments, **options)

        setattr(owner, name, watched)

    for owner in CLASSES:
        for name, method in list(methods_of(getattr(kvorum, owner))):
            watch(getattr(kvorum, owner), name, method)
    watch(OutageCluster, "dynamodb", OutageCluster.dynamodb)
    call.run(app)
    return made


@pytest.mark.pure
@pytest.mark.long
def test_every_public_call_has_a_row_or_a_reason():
    public = {f"{one}.{name}" for one in CLASSES for name, _ in methods_of(getattr(kvorum, one))}
    for operations in SERVICES.values():
        public |= {name.decode() for name in operations.keys() - unsupported.OPERATIONS.keys()}
    with OutageCluster(SECURE) as cluster:
        app, _ = prepare(cluster)
        made = set().union(*(in_copy(partial(calls_made_by, app, call)) for call in CALLS))
    assert sorted(public - made) == sorted(" ".join(WITHOUT_ROW.values()).split())


def test_rule_depends_on_no_code_of_the_product():
    def imports_of(module):
        source = Path(module.__file__).read_text(encoding="utf-8")
        return set(re.findall(r"^ *(?:from|import) ((?:kvorum|tests)[\w.]*)", source, flags=re.M))

    assert imports_of(rule) == {needs.__name__, situations.__name__}
    assert imports_of(needs) == imports_of(situations) == set()


@pytest.mark.parametrize(
    ("dead", "result", "objection"),
    [
        ("a", Result(OK, 0), ""),
        ("a", Result("QuorumNotMet", 0), "fails although"),
        ("a", Result(STALE, 0), "wrong result"),
        ("ab", Result(OK, 0), "succeeds without"),
        ("ab", Result("QuorumNotMet", 0, "these owners are unreachable: a, b"), ""),
        ("ab", Result("QuorumNotMet", 0, "these owners are unreachable: a, c"), "blames"),
        ("ab", Result("QuorumNotMet", 10), "until the timeout"),
        ("ab", Result("NoNodeReachable", 0), "cause"),
        ("ab", Result("OutcomeUnknown", 0), "cause"),
        ("abc", Result("NoNodeReachable", 10), ""),
    ],
)
def test_rule_judges_outcome_cause_and_duration(dead, result, objection):
    only = Partition("abc", "")
    rule = Rule(Situation(THREE, "", "c", dead=dead), Placement((only,), only, only, "abc"))
    found = rule.objection((Quorum(2),), False, result)
    assert objection in found if objection else not found


def test_stored_file_has_exactly_the_current_cells():
    text = stored_file.PATH.read_text(encoding="utf-8")
    assert "?" not in text
    assert stored_file.render(stored_file.parse(text)) == text


@pytest.mark.parametrize(
    ("stored", "seconds", "symbol"),
    [
        (".", 2, "."),
        (".+", 1, ".+"),
        (".", 3, ".+"),
        (".+", 10, ".*"),
        (".+", 0, "."),
        ("Q", 0, "."),
    ],
)
def test_only_a_clear_change_of_a_duration_changes_a_cell(stored, seconds, symbol):
    assert stored_file.symbol_of(Result(OK, seconds), stored) == symbol
