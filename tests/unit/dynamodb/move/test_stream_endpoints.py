"""The endpoint of a table's stream follows from that of the table. No request is sent."""

import pytest

from kvorum.dynamodb.move.remote.endpoint import streams_url_of


@pytest.mark.parametrize(
    ("region", "suffix"), [("eu-west-1", "amazonaws.com"), ("cn-north-1", "amazonaws.com.cn")]
)
def test_aws_serves_streams_at_another_host(region, suffix):
    url = streams_url_of(f"https://dynamodb.{region}.{suffix}/")
    assert url == f"https://streams.dynamodb.{region}.{suffix}"


@pytest.mark.parametrize("url", ["http://127.0.0.1:8000", "https://dynamodb.eu.example.com"])
def test_any_other_endpoint_serves_its_own_streams(url):
    assert streams_url_of(url) == url
