"""Stacks continue at the origin of PynamoDB's lazy iterators, which are imitated here.

``tests/cluster/dynamodb/test_findings.py`` covers threads, tasks and the paginators of boto3.
"""

import sys
from types import ModuleType

import pytest

from kvorum.dynamodb.check.strict.call_stacks import CallStacks

SOURCES = {
    "pynamodb.pagination": """
class PageIterator:
    def __init__(self, send):
        self.send = send

    def __next__(self):
        return self.send()
""",
    "pynamodb.models": """
class Model:
    @classmethod
    def batch_get(cls, send):
        yield send()
""",
}


@pytest.mark.parametrize(
    "create",
    [
        lambda send: sys.modules["pynamodb.pagination"].PageIterator(send),
        lambda send: sys.modules["pynamodb.models"].Model.batch_get(send),
    ],
    ids=["pages", "batch"],
)
def test_stack_of_a_lazy_iterator_leads_to_its_creator_while_recording(monkeypatch, create):
    for name, source in SOURCES.items():
        monkeypatch.setitem(sys.modules, name, ModuleType(name))
        exec(source, vars(sys.modules[name]))
    stacks = CallStacks(monkeypatch)

    def program():
        return create(stacks.current)

    def leads_to_program():
        return any(frame.function.endswith(".program") for frame in next(program()))

    stacks.start()
    assert leads_to_program()
    stacks.is_recording = False
    assert not leads_to_program()
