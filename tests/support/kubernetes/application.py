"""An application that keeps writing through all three APIs, with the chart's credentials."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event
from typing import Self

import boto3
import urllib3
from botocore.exceptions import BotoCoreError, ClientError

import kvorum
from tests.support.kubernetes.installation import Installation

REQUEST_ERRORS = (kvorum.KvorumError, urllib3.exceptions.HTTPError, BotoCoreError, ClientError)


class Application:
    """Writes inside its ``with`` block, and then checks that no acknowledged write is lost.

    The Python client and boto3 have their default retries. HTTP requests are retried three times.
    """

    def __init__(self, cluster: Installation, pause_seconds: float = 0.5) -> None:
        self._cluster = cluster
        self._pause_seconds = pause_seconds
        self._stopped = Event()
        self._threads = ThreadPoolExecutor(3)
        self.written: dict[str, list[str]] = {"native": [], "http": [], "dynamodb": []}
        self.failures: list[str] = []
        user = cluster.credentials()
        self.url = user["url"]
        ca = cluster.folder / "ca.pem"
        ca.write_text(user["ca.pem"])
        service = f"kvorum-ready.{cluster.namespace}.svc"
        self._http = urllib3.HTTPSConnectionPool(
            service,
            7480,
            ca_certs=str(ca),
            headers=urllib3.make_headers(basic_auth="{username}:{password}".format_map(user)),
            timeout=30,
            retries=urllib3.Retry(3, backoff_factor=0.2, status_forcelist=[503, 504]),
        )
        session = boto3.Session(user["username"], user["password"], region_name="local")
        endpoint = f"https://{service}:8000"
        self._dynamodb = session.client("dynamodb", endpoint_url=endpoint, verify=str(ca))

    def __enter__(self) -> Self:
        self._cluster.wait_for("table of the chart's user", self._create_table)
        self._cluster.wait_for("DynamoDB table", self._create_item_table)
        puts = {"native": self._put, "http": self._put_http, "dynamodb": self._put_item}
        self._writers = [self._threads.submit(self._write, *each) for each in puts.items()]
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self._stopped.set()
        self._threads.shutdown()
        try:
            for writer in self._writers:
                writer.result()
            if error is None:
                self._verify()
        finally:
            self._client.close()
            self._http.close()
            self._dynamodb.close()

    def _create_table(self) -> bool:
        with kvorum.connect(self.url) as client:
            client.create_table("app", resolution="lww")
        self._client = kvorum.connect(self.url)
        return True

    def _create_item_table(self) -> bool:
        try:
            self._dynamodb.create_table(
                TableName="items",
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
                BillingMode="PAY_PER_REQUEST",
            )
        except REQUEST_ERRORS as error:
            self._cluster.note(repr(error))
            return isinstance(error, self._dynamodb.exceptions.ResourceInUseException)
        return True

    def _put(self, key: str) -> None:
        self._client.table("app").put(key, key.encode())

    def _put_http(self, key: str) -> None:
        response = self._http.request("PUT", f"/tables/app/keys/{key}", body=key.encode())
        if response.status >= 300:
            raise urllib3.exceptions.HTTPError(response.status, response.data)

    def _put_item(self, key: str) -> None:
        self._dynamodb.put_item(TableName="items", Item={"id": {"S": key}})

    def _write(self, name: str, put: Callable[[str], None]) -> None:
        for number in count():
            try:
                put(key := f"{name}-{number}")
                self.written[name].append(key)
            except REQUEST_ERRORS as error:
                self.failures.append(f"{time.strftime('%X')} {key}: {error!r}")
                self._cluster.note(f"failed: {self.failures[-1]}")
            if self._stopped.wait(self._pause_seconds):
                return

    def _has_all_keys(self) -> bool:
        keys = self.written["native"] + self.written["http"]
        found = self._client.table("app").get_many(keys)
        return all(found) and [each.value for each in found] == [key.encode() for key in keys]

    def _verify(self) -> None:
        assert all(self.written.values()), self.failures
        # A read can miss a write until a node that has just restarted has received its hints.
        self._cluster.wait_for("read of every acknowledged write", self._has_all_keys)
        pages = self._dynamodb.get_paginator("scan").paginate(
            TableName="items", ConsistentRead=True
        )
        items = {item["id"]["S"] for page in pages for item in page["Items"]}
        assert not set(self.written["dynamodb"]) - items
        counts = {name: len(keys) for name, keys in self.written.items()}
        self._cluster.note(f"verified {counts}; {len(self.failures)} requests failed")
