"""The rules of ``kvorum dynamodb check``, for calls to a node that gives fixed responses."""

import json
from pathlib import Path
from urllib.parse import quote

import pytest

from kvorum.dynamodb.check.command.calls import is_test
from kvorum.dynamodb.check.command.changed_responses import changed_responses
from kvorum.dynamodb.check.command.forwarding import Request, Response
from kvorum.dynamodb.check.command.gateway import LenientTables
from kvorum.dynamodb.check.command.probes import Probes
from kvorum.dynamodb.check.command.script_functions import function_at
from kvorum.dynamodb.check.command.verdicts import Use, document_of, judge_calls, unjudged_calls
from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings
from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.emulator.behaviors import Behavior

ROOT = Path("/project")


class Check:
    """A check of a table that has ``items`` items."""

    def __init__(self, items=3, accepted=()):
        self.probes = Probes(ROOT, AcceptedFindings(accepted))
        self.items = items
        self.uses = {}
        self.received = []

    def _node(self, request):
        document = json.loads(request.body)
        self.received.append(document)
        response = {"UnprocessedItems": {}}
        if request.operation == "Scan":
            count = 0 if "ExclusiveStartKey" in document else self.items
            response = {"Items": [{}] * count, "ScannedCount": count}
            if document.get("Limit") == count:
                response["LastEvaluatedKey"] = {"id": {"N": str(count)}}
        return Response(200, {}, json.dumps(response).encode())

    def call(self, operation, document, use=None, worker="", lines=(1,)):
        """Make a call, which comes from Node.js if it has a ``use``."""
        headers = {"x-amz-target": f"DynamoDB_20120810.{operation}"}
        if use is not None:
            self.uses[name := str(len(self.uses))] = use
            stack = quote(json.dumps([[f"{ROOT}/shop.js", line, "run"] for line in lines]))
            headers |= {"x-kvorum-call": name, "x-kvorum-stack": stack}
        request = Request("POST", "/", headers, json.dumps(document).encode())
        return self.probes.respond(request, worker, self._node).document

    def report(self):
        document = document_of(judge_calls(self.probes.calls, self.uses), has_failed=False)
        return {key: [one["problem"] for one in found] for key, found in document.items() if found}


def batch(count):
    writes = [{"PutRequest": {"Item": {"id": {"N": str(number)}}}} for number in range(count)]
    return {"RequestItems": {"orders": writes}}


@pytest.mark.parametrize(
    ("items", "members", "use", "levels"),
    [
        (3, {}, None, ["unproved"]),
        (2, {}, None, ["unproved"]),
        (1, {}, None, []),
        (3, {"Limit": 3}, None, []),
        (3, {}, Use(is_read=True), ["unproved"]),
        (3, {}, Use(is_copied=True), ["unproved"]),
        (3, {}, Use(is_read=True, is_paginated=True), []),
        (3, {}, Use(is_read=True, is_handed_over=True), []),
        (3, {}, Use(is_read=True, library="a-mapper"), []),
        (3, {}, Use(is_read=True, library="electrodb"), ["unproved"]),
        (0, {}, Use(is_read=True), ["unproved"]),
        (3, {}, Use(is_read=True, is_asked=True), []),
        (3, {}, Use(), []),
        (3, {"Limit": 3}, Use(is_read=True), []),
        (3, {"Limit": 3, "FilterExpression": "a = :a"}, Use(is_read=True), ["unproved"]),
    ],
)
def test_level_of_a_scan_without_a_next_request(items, members, use, levels):
    check = Check(items)
    assert len(check.call("Scan", {"TableName": "orders", **members}, use)["Items"]) == items
    assert [*check.report()] == levels


def test_page_whose_key_only_a_library_has_read_is_counted_as_unjudged():
    check = Check()
    for use in (Use(library="a-mapper"), Use(library="a-mapper", is_asked=True), Use()):
        use.is_read = True
        check.call("Scan", {"TableName": "orders"}, use)
    check.call("Scan", {"TableName": "orders", "Limit": 3}, Use(library="a-mapper", is_read=True))
    assert unjudged_calls(check.probes.calls, check.uses) == {"a-mapper": 1}


@pytest.mark.parametrize(
    ("files", "is_corrected"), [([], True), (["shop.test.js"], True), (["shop.js"], False)]
)
def test_invalid_table_is_corrected_unless_the_program_creates_it(files, is_corrected):
    table = {"TableName": "orders", "KeySchema": [], "AttributeDefinitions": []}
    stack = quote(json.dumps([[f"{ROOT}/{file}", 1, "run"] for file in files]))
    headers = {"x-amz-target": "DynamoDB_20120810.CreateTable", "x-kvorum-stack": stack}
    tables, request = LenientTables(ROOT), Request("POST", "/", headers, json.dumps(table).encode())
    assert (tables.correct(request) != request, bool(tables.mistakes)) == (is_corrected,) * 2


def test_changed_response_is_listed_at_the_caller_of_a_line_that_sends_every_operation():
    check = Check()
    check.call("Scan", {"TableName": "orders"}, Use(), lines=(1, 5))
    check.call("BatchWriteItem", batch(2), Use(), lines=(1, 7))
    assert [one["line"] for one in changed_responses(check.probes.calls, [], {})] == [7]


def test_changed_responses_are_listed_by_line_although_the_program_retries():
    check = Check()
    for _ in range(2):
        left = check.call("BatchWriteItem", batch(2), Use(is_asked=True), lines=(7,))
        retry = {"RequestItems": left["UnprocessedItems"]}
        check.call("BatchWriteItem", retry, Use(is_asked=True), lines=(9,))
    check.call("Scan", {"TableName": "orders"}, Use(is_asked=True), lines=(11,))
    assert check.report() == {}
    check.call("Scan", {"TableName": "orders"})
    explanations = [
        {"caller": "shop.js:11", "cause": cause, "problem": "Scan on orders"}
        for cause in ("scan-order", "fault")
    ]
    changes = changed_responses(check.probes.calls, explanations, check.probes.lines)
    assert [(one["line"], one["behavior"], one["responses"]) for one in changes] == [
        (None, "short-pages", 1),
        (7, "unprocessed-items", 2),
        (11, "scan-order", 1),
    ]


def function_in(folder, source):
    """Return the function around the call of ``scan``."""
    (file := folder / "shop.ts").write_text(source)
    return function_at(Line("shop.ts", source.partition("scan(")[0].count("\n") + 1, "", str(file)))


@pytest.mark.parametrize(
    ("source", "is_mentioned"),
    [
        ("function a() {\n  do {\n    if (x) {\n      scan()\n    }\n  } while (Key)\n}", True),
        ("async a(\n  b: B,\n): Promise<C> {\n  await db\n    .scan()\n  Key\n}", True),
        ("a = () => {\n  while (\n    b\n  ) {\n    scan()\n  }\n  Key\n}", True),
        ("function a() {\n  scan()\n}\nfunction b() {\n  Key\n}", False),
        ("class A {\n  a() { scan() }\n  b() { Key }\n}", False),
        ("function a() {\n  scan() // Key\n  /*\n  Key */\n}", False),
    ],
)
def test_only_the_code_of_the_enclosing_function_counts(tmp_path, source, is_mentioned):
    assert function_in(tmp_path, source).mentions("Key") == is_mentioned


@pytest.mark.parametrize(
    ("body", "is_returned"),
    [
        ("return db\n    .scan({\n      a,\n    })\n    .promise();", True),
        (
            "const page: Page = await scan();\n  return {\n    body: JSON.stringify(page),\n  };",
            True,
        ),
        ("const all = (a: A): Promise<B> => scan(a);", True),
        ("const calls = parts.map((part) => scan(part));\n  return Promise.all(calls);", True),
        ("calls.push(scan());\n  const all = await Promise.all(calls);\n  return all;", True),
        ("calls.push(scan());\n  return (await Promise.all(calls)).length;", False),
        ("return (await Promise.all(parts.map((part) => scan(part)))).length;", False),
        ("calls.push(scan());\n  await Promise.all(calls);", False),
        ("return scan().then(() => true);", False),
        ("const page = await scan();\n  log(JSON.stringify(page));\n  return page.Items;", False),
        ("await Promise.all(parts.map((part) => scan(part)));", False),
    ],
)
def test_function_that_returns_its_response_is_recognized(tmp_path, body, is_returned):
    assert function_in(tmp_path, f"function a() {{\n  {body}\n}}").returns_response == is_returned


@pytest.mark.parametrize(
    ("body", "is_delivered"),
    [
        ("const all = await scan();\n  return respond(200, all);", True),
        ("const { $metadata, ...rest } = await scan();\n  return rest;", True),
        ("const all = await scan();\n  const body = encode(all);\n  cb(null, { body });", True),
        ("res.status(200).json(await scan());", True),
        ("const all = await scan();\n  log(all);\n  return respond(200, all.Count);", False),
        ("const all = await scan();\n  const text = encode(all);\n  log(text);", False),
        ("log(await scan());\n  return respond(200);", False),
        ("const { $metadata, ...rest } = await scan();\n  throwIfPartial(rest);", True),
        ("const copy = { ...(await scan()) };\n  if (isPartial(copy)) throw new Error();", True),
        ("const page = await scan();\n  events.emit('read', { ...page, table });", True),
        ("Object.assign(state, await scan());", True),
        ("const page = await scan();\n  catalog.load({ ...page, table });", True),
        ("const page = await scan();\n  userInfo.login({ ...page, table });", True),
        ("const page = await scan();\n  this.appLogger.error({ ...page, table });", False),
        ("const page = await scan();\n  logResult({ ...page, table });", False),
        ("const page = await scan();\n  if (verbose) {\n    logger.error(page);\n  }", False),
        ("scan((error, page) => console.log(JSON.stringify(page)));", False),
    ],
)
def test_function_that_delivers_a_copy_is_recognized(tmp_path, body, is_delivered):
    assert function_in(tmp_path, f"function a() {{\n  {body}\n}}").may_deliver_copy == is_delivered


def test_one_call_that_reads_the_key_clears_its_line():
    check = Check()
    check.call("Scan", {"TableName": "orders"}, Use(is_read=True))
    check.call("Scan", {"TableName": "orders"}, Use(is_read=True, is_asked=True))
    assert check.report() == {}


@pytest.mark.parametrize(("worker", "levels"), [("1", []), ("2", ["unproved"])])
def test_only_the_same_worker_can_request_the_next_page(worker, levels):
    check = Check()
    key = check.call("Scan", {"TableName": "orders"}, worker="1")["LastEvaluatedKey"]
    check.call("Scan", {"TableName": "orders", "ExclusiveStartKey": key}, worker=worker)
    assert [*check.report()] == levels


def test_unprocessed_write_is_applied_and_may_be_sent_again_on_its_own():
    check = Check()
    (write,) = check.call("BatchWriteItem", batch(2))["UnprocessedItems"]["orders"]
    assert check.received == [batch(2)]
    assert [*check.report()] == ["findings"]
    check.call("PutItem", {"TableName": "orders", **write["PutRequest"]})
    assert check.report() == {}


def test_repeated_batch_succeeds_and_does_not_excuse_the_first():
    check = Check()
    assert check.call("BatchWriteItem", batch(3))["UnprocessedItems"]
    assert not check.call("BatchWriteItem", batch(3))["UnprocessedItems"]
    assert [*check.report()] == ["findings"]


@pytest.mark.parametrize(
    ("size", "is_asked", "levels"),
    [(2, False, ["findings"]), (2, True, ["unproved"]), (1, False, ["unproved"]), (1, True, [])],
)
def test_level_of_a_watched_batch_without_a_retry(size, is_asked, levels):
    check = Check()
    check.call("BatchWriteItem", batch(size), Use(is_asked=is_asked))
    assert [*check.report()] == levels


def test_unrelated_write_of_the_same_item_does_not_excuse_an_ignored_batch():
    check = Check()
    (write,) = check.call("BatchWriteItem", batch(2), Use())["UnprocessedItems"]["orders"]
    check.call("PutItem", {"TableName": "orders", **write["PutRequest"]}, Use())
    assert [*check.report()] == ["findings"]


def test_callers_of_a_function_that_sends_every_operation_are_blamed():
    check = Check()
    check.call("GetItem", {"TableName": "orders", "Key": {}}, Use(), lines=(1, 10))
    check.call("BatchWriteItem", batch(2), Use(), lines=(1, 20))
    check.call("BatchWriteItem", batch(3), Use(), lines=(1, 30))
    assert [one.finding["line"] for one in judge_calls(check.probes.calls, check.uses)] == [20, 30]


def test_generated_table_names_give_one_finding():
    check = Check()
    for name in ("orders-1767225600", "orders-1b4e28ba-2fa1-11d2-883f-0016d3cca427"):
        check.call("Scan", {"TableName": name})
    (problem,) = check.report()["unproved"]
    assert problem.startswith("Scan on orders-* ")


@pytest.mark.parametrize(
    ("place", "is_accepted"), [("orders", True), ("orders:Scan", True), ("orders:Query", False)]
)
def test_accepted_table_gets_no_probe(place, is_accepted):
    check = Check(accepted=[f"{place} short-pages"])
    page = check.call("Scan", {"TableName": "orders"})
    assert ("LastEvaluatedKey" not in page, not check.report()) == (is_accepted, is_accepted)


@pytest.mark.parametrize("document", [[], {"RequestItems": 1}, {"RequestItems": {"orders": [{}]}}])
def test_malformed_request_reaches_the_node_unchanged(document):
    check = Check()
    check.call("BatchWriteItem", document)
    assert (check.received, check.report()) == ([document], {})


def test_script_comment_applies_to_its_line_or_to_the_next_chain_of_calls(tmp_path):
    file = tmp_path / "shop.ts"
    file.write_text(
        "a(); // kvorum: accept short-pages\n"
        "b();\n"
        "/* kvorum: accept short-pages */\n"
        "await client\n"
        "  .query();\n"
        "c(); // kvorum: accept everything\n"
    )
    accepted = AcceptedFindings([])
    lines = [Line("shop.ts", number, "", str(file)) for number in range(1, 7)]
    numbers = [one.number for one in lines if Behavior.SHORT_PAGES in accepted.behaviors([one])]
    assert numbers == [1, 4, 5]
    assert "shop.ts:6" in accepted.invalid_comments[0]


def test_test_code_is_recognized_by_its_path():
    tests = "a.test.ts src/a.spec.js a.e2e-spec.ts src/__tests__/a.ts jest.setup.js setupTests.ts"
    programs = "src/latest.ts src/contest.js src/setup.ts src/specification.ts /test/shop/a.js"
    files = [*tests.split(), *programs.split()]
    assert [file for file in files if is_test(Line(file, 1, "", ""))] == tests.split()
