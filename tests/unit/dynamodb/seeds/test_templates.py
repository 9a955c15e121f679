"""``--load`` reads the tables of templates and of NoSQL Workbench models."""

import json

import pytest

from kvorum.cli.framework.output import out
from kvorum.dynamodb.seeds.documents import read_document
from kvorum.dynamodb.seeds.loading import read_seeds
from kvorum.errors import SettingsInvalid
from tests.support.fakes.dynamodb import index, table
from tests.support.mentions import assert_mentions
from tests.support.table_files import MODEL, TEMPLATE

SERVICE = """
service: shop
provider:
  stage: ${opt:stage, 'dev'}
params:
  default: {table: common}
custom:
  names: {dev: small, live: large}
  loop: ${self:custom.loop}
  secret: ${ssm:/unused}
resources:
  - ${file(./database.yml)}
"""


def read(folder, name='!Sub "${Stage}-orders"', is_service=False, **parameters):
    (folder / "database.yml").write_text(TEMPLATE.replace('!Sub "${Stage}-orders"', name))
    if is_service:
        (folder / "serverless.yml").write_text(SERVICE)
    return read_seeds(folder, out, parameters)


def test_template_is_converted_although_unused_references_have_no_value(tmp_path):
    from_yaml = read(tmp_path)
    as_json = tmp_path / "stack.template"
    as_json.write_text(json.dumps(read_document(from_yaml[0].file), indent="\t"), "utf-16")
    for orders, sessions in (from_yaml, read_seeds(as_json, out)):
        assert orders.definition == table(
            "dev-orders",
            "no",
            "total:N",
            GlobalSecondaryIndexes=[index("by-total", "total")],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
        )
        assert orders.time_to_live == {"AttributeName": "until"}
        assert sessions.definition == table("Sessions", "id")


@pytest.mark.parametrize(
    ("expression", "name"),
    [
        ("!Join ['-', [!Ref Stage, 007]]", "dev-007"),
        ("!Select [1, !Ref Names]", "two"),
        ("!Select [0, !Split [., a.b]]", "a"),
        ("!FindInMap [Stages, !Ref Stage, Table]", "mapped"),
        ("!FindInMap [Stages, live, Table, DefaultValue: other]", "other"),
        ("!Sub ['${A}-${Stored}', {A: x}]", "x-given"),
        ("!If [IsLive, x, !Ref 'AWS::NoValue']", "Orders"),
        ("${self:service}-${sls:stage}", "shop-dev"),
        ("${self:custom.names.${self:provider.stage}}", "small"),
        ("${env:KVORUM_NOT_SET, opt:name, ${param:table}}", "common"),
        ("${opt:Stored, 'a,b'}", "given"),
        ("!Sub '${Stage}-${aws:region}'", "dev-us-east-1"),
    ],
)
def test_functions_and_variables_are_evaluated(tmp_path, expression, name):
    orders, _ = read(tmp_path, expression, is_service=True, Stored="given")
    assert orders.definition["TableName"] == name


@pytest.mark.parametrize(
    ("expression", "named"),
    [
        ("!Ref Capacity", ["Orders", "--parameter Capacity=VALUE"]),
        ("!Ref Stored", ["Orders", "Stored"]),
        ("!Sub '${AWS::StackName}-orders'", ["Orders", "AWS::StackName"]),
        ("!ImportValue shared", ["Orders", "Fn::ImportValue", "shared"]),
        ("'{{resolve:ssm:name}}'", ["Orders", "resolve:ssm:name"]),
        ("!If [Unknown, a, b]", ["Orders", "Unknown"]),
        ("${self:custom.secret}", ["Orders", "ssm:/unused"]),
        ("${self:custom.loop}", ["itself"]),
        ("${self:service", ["brace"]),
        ("[", ["database.yml", "line"]),
    ],
)
def test_error_names_the_reference_that_a_table_depends_on(tmp_path, expression, named):
    with pytest.raises(SettingsInvalid) as failure:
        read(tmp_path, expression, is_service=True)
    assert_mentions(str(failure.value), "serverless.yml", *named)


def test_definition_file_takes_precedence_and_other_files_are_ignored(tmp_path):
    (tmp_path / "Sessions.table.json").write_text(json.dumps(table("Sessions", "token")))
    (tmp_path / "compose.yaml").write_text("[ not yaml")
    sessions, _ = read(tmp_path)
    assert sessions.definition == table("Sessions", "token")


def test_file_without_tables_is_refused(tmp_path):
    (tmp_path / "template.yaml").write_text("Resources: {}")
    with pytest.raises(SettingsInvalid, match="no DynamoDB table"):
        read_seeds(tmp_path / "template.yaml", out)


def test_workbench_model_includes_the_items_of_its_facets(tmp_path):
    (tmp_path / "music.json").write_text(json.dumps(MODEL))
    (songs,) = read_seeds(tmp_path, out)
    indexes = [index("by-year", "year", "title")]
    assert songs.definition == table("songs", "title", "year:N", GlobalSecondaryIndexes=indexes)
    assert [item["title"]["S"] for item in songs.inline_items] == ["a", "b"]
