"""Vector indexes together with rate limits, ``--load``, on-demand backups and strict mode."""

import json
import subprocess
import sys

import pytest

from kvorum.cli.framework.output import out
from kvorum.dynamodb.operations.vectors import search
from kvorum.dynamodb.seeds.loading import read_seeds
from kvorum.dynamodb.server.runtime import ServerRuntime
from kvorum.model.rate_limits import REQUESTS, WORK
from kvorum.model.users import OWNER, AccessLevel
from kvorum.wire.messages import TableAnswer, TableSet
from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.emulator import EmulatorNode
from tests.support.fakes.secure_node import SecureNode
from tests.support.fakes.vectors import NAME, VectorTable, item, search_request, vector_index


def test_rate_limit_of_the_table_applies_to_a_search_without_results():
    docs = VectorTable(vector_index())
    storage = docs.node.api.state.catalog.cached(NAME).record.stored_in
    docs.node.one.answer_to(TableSet.of(storage, {}, [(REQUESTS, 1)]), TableAnswer)
    assert docs.search((0, 0)) == []
    assert "ThrottlingException" in refused(docs.search, vector=(0, 0))


@pytest.mark.pure
def test_scored_vectors_count_as_work_of_the_user(monkeypatch):
    monkeypatch.setattr(search, "SCORED_BYTES_PER_RECORD", 1)
    # This node has no event loop for timers and threads.
    monkeypatch.setattr(
        ServerRuntime, "call_later", lambda self, wait, job: wait or self.defer(job)
    )
    monkeypatch.setattr(ServerRuntime, "in_thread", lambda self, work, then: then(work()))
    node = SecureNode()
    node.change_user("reports", {"*": AccessLevel.READ, WORK: 100})
    owner, user = node.native(OWNER), node.native("reports")
    owner.dynamodb("CreateTable", **table(NAME, "id", VectorIndexes=[vector_index()]))
    request = search_request((0, 0), 1)
    assert [user.dynamodb("SearchVectors", **request) for _ in "12"] == [{"SearchResults": []}] * 2
    puts = [{"PutRequest": {"Item": item(str(number), (number, 0))}} for number in range(25)]
    owner.dynamodb("BatchWriteItem", RequestItems={NAME: puts})
    assert len(user.dynamodb("SearchVectors", **request)["SearchResults"]) == 1
    assert node.one.node.rate_limiter.wait_us("reports", WORK) > 0


def test_load_reads_vector_indexes_from_descriptions_and_templates(tmp_path):
    definition = vector_index(key="tenant")
    docs = VectorTable(definition, others="tenant")
    (tmp_path / "docs.table.json").write_text(json.dumps({"Table": docs.describe()}, default=str))
    properties = table("other", "id", "tenant", VectorIndexes=[definition | {"Dimensions": "2"}])
    resource = {"Type": "AWS::DynamoDB::Table", "Properties": properties}
    (tmp_path / "template.json").write_text(json.dumps({"Resources": {"Other": resource}}))
    seeds = [*read_seeds(tmp_path, out), *read_seeds(tmp_path / "template.json", out)]
    assert {seed.definition["TableName"] for seed in seeds} == {NAME, "other"}
    assert all(seed.definition["VectorIndexes"] == [definition] for seed in seeds)


def test_on_demand_backup_restores_the_chosen_vector_indexes():
    indexes = [vector_index(), vector_index("by_tenant", key="tenant")]
    docs = VectorTable(*indexes, others="tenant", node=EmulatorNode())
    docs.put("a", (3, 4), tenant="t")
    client = docs.client
    arn = client.create_backup(TableName=NAME, BackupName="first")["BackupDetails"]["BackupArn"]
    features = client.describe_backup(BackupArn=arn)["BackupDescription"]
    assert features["SourceTableFeatureDetails"] == {"VectorIndexes": indexes}

    def restore(name, **members):
        response = client.restore_table_from_backup(TargetTableName=name, BackupArn=arn, **members)
        return [one["IndexName"] for one in response["TableDescription"].get("VectorIndexes", ())]

    assert restore("all") == ["nearest", "by_tenant"]
    assert restore("some", VectorIndexOverride=indexes[:1]) == ["nearest"]
    assert restore("none", VectorIndexOverride=[]) == []
    assert docs.search((0, 0), TableName="some") == [("a", 5)]
    changed = [vector_index(distance="COSINE")]
    assert "nearest" in refused(restore, name="other", VectorIndexOverride=changed)


@pytest.mark.long
def test_node_starts_without_importing_the_search_or_numpy():
    modules = (
        "kvorum.cli.dynamodb.emulator, kvorum.dynamodb.emulator.service, "
        "kvorum.dynamodb.operations.native_calls"
    )
    program = f"import sys, {modules}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "kvorum.dynamodb.operations.routes" in loaded
    assert not {"numpy", "kvorum.dynamodb.operations.vectors.scoring"} & set(loaded)


def test_strict_mode_changes_the_results_of_searches_only_with_stale_indexes():
    docs = VectorTable(vector_index(), node=EmulatorNode())
    docs.node.control("PUT", "strict", without=["stale-indexes"])
    for x in (1, 2):
        docs.put("a", (x, 0))
        assert docs.search((0, 0)) == [("a", x)]
