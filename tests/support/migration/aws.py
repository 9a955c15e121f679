"""A stand-in for AWS on loopback: moto's DynamoDB and S3, with exports and Lambda added.

moto's own exports have no manifests or periods, and its Lambda needs Docker. Unlike AWS, the
stand-in completes an export at once, accepts periods of any length, and never deletes expired
items.
"""

import json
import os
import shlex
import shutil
import threading
import time
import uuid
from base64 import b64decode
from contextlib import closing

import boto3
from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import WSGIRequestHandler, make_server
from werkzeug.test import Client

from tests.support.migration.exports import full_export, incremental_export
from tests.support.migration.lambda_service import Function, Mapping
from tests.support.processes.ports import free_port_range

KEY_ID, REGION = "stand-in", "eu-west-1"
WRITES = ("PutItem", "UpdateItem", "DeleteItem", "BatchWriteItem", "TransactWriteItems")
# The AWS CLI, with an explicit endpoint for every command that names none.
WRAPPER = """#!/bin/sh
case " $* " in *" --endpoint-url"*) exec {aws} "$@";; esac
exec {aws} --endpoint-url {url} "$@"
"""


class _Handler(WSGIRequestHandler):
    def log(self, *arguments):
        """Keep requests out of the output."""


class Aws:
    """The stand-in. It keeps its data while it is stopped."""

    def __init__(self, folder):
        self.folder, self._port = folder, free_port_range(1)
        self.url = f"http://127.0.0.1:{self._port}"
        self.mappings = {}
        self._functions, self._exports = {}, {}
        self._history = {}  # By table: each time of a write, with all items after it by their keys.
        self._moto = DomainDispatcherApplication(create_backend_app)
        self._mutex = threading.RLock()  # moto is not thread-safe.
        self.variables = self._configure()

    def _configure(self):
        """Write the profile ``aws``, and return the variables that keep clients on loopback."""
        (self.folder / "bin").mkdir(parents=True, exist_ok=True)
        wrapper = self.folder / "bin" / "aws"
        wrapper.write_text(WRAPPER.format(aws=shlex.quote(shutil.which("aws")), url=self.url))
        wrapper.chmod(0o755)
        (self.folder / "config").write_text(f"[profile aws]\nregion = {REGION}\n")
        (self.folder / "credentials").write_text(
            f"[aws]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = any\n"
        )
        return {
            "PATH": f"{wrapper.parent}{os.pathsep}{os.environ['PATH']}",
            "AWS_CONFIG_FILE": str(self.folder / "config"),
            "AWS_SHARED_CREDENTIALS_FILE": str(self.folder / "credentials"),
            "AWS_ENDPOINT_URL": self.url,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_PAGER": "",
            "NO_PROXY": "127.0.0.1",
            "no_proxy": "127.0.0.1",
        }

    def client(self, service):
        session = boto3.Session(KEY_ID, "any", region_name=REGION)
        return closing(session.client(service, endpoint_url=self.url))

    def start(self):
        application = Request.application(self._respond)
        self._http = make_server(
            "127.0.0.1", self._port, application, True, request_handler=_Handler
        )
        self._thread = threading.Thread(target=self._http.serve_forever, args=(0.05,))
        self._thread.start()

    def stop(self):
        """Close the port."""
        self._http.shutdown()
        self._thread.join()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        for mapping in self.mappings.values():
            mapping.set_enabled(False)
        self.stop()
        Client(self._moto).post("/moto-api/reset")

    def _respond(self, request):
        if f"Credential={KEY_ID}/" not in request.headers.get("Authorization", ""):
            return _error("UnrecognizedClientException", "These are not the stand-in's credentials")
        if request.path.startswith("/2015-03-31/"):
            return self._lambda(request)
        operation = request.headers.get("X-Amz-Target", "").partition(".")[2]
        with self._mutex:
            if operation == "ExportTableToPointInTime":
                return self._export(json.loads(request.data))
            if operation == "DescribeExport":
                return _json(
                    {"ExportDescription": self._exports[request.get_json(True)["ExportArn"]]}
                )
            if operation == "ListExports":
                return _json({"ExportSummaries": [*self._exports.values()]})
            if operation == "UpdateContinuousBackups":
                self._history.setdefault(json.loads(request.data)["TableName"], [])
                self._remember()
                return _json({})
            response = Response.from_app(self._moto, request.environ, buffered=True)
            if operation in WRITES:
                self._remember()
            return response

    def _send(self, service, method, path, data, **headers):
        scope = f"AWS4-HMAC-SHA256 Credential={KEY_ID}/20300101/{REGION}/{service}/aws4_request"
        with self._mutex:
            response = Client(self._moto).open(
                path, self.url, method=method, data=data, headers=headers | {"Authorization": scope}
            )
            assert response.status_code == 200, response.text
            return response.data

    def _call(self, operation, api="DynamoDB", **request):
        target = {"X-Amz-Target": f"{api}_20120810.{operation}"}
        return json.loads(self._send("dynamodb", "POST", "/", json.dumps(request), **target))

    def _call_streams(self, operation, **request):
        response = self._call(operation, "DynamoDBStreams", **request)
        for record in response.get("Records", ()):
            for value in record["dynamodb"]["Keys"].values():
                if "B" in value:  # moto encodes a binary key twice, unlike the images.
                    value["B"] = b64decode(value["B"]).decode()
        return response

    def _remember(self):
        for table, history in self._history.items():
            schema = self._call("DescribeTable", TableName=table)["Table"]["KeySchema"]
            scan = self._call("Scan", TableName=table)
            assert "LastEvaluatedKey" not in scan, "the stand-in is for tables below 1 MB"
            before, items = history[-1][1] if history else {}, {}
            for item in scan["Items"]:
                key = json.dumps(
                    {one["AttributeName"]: item[one["AttributeName"]] for one in schema}
                )
                items[key] = before[key] if before.get(key) == item else item  # Share the memory.
            history.append((time.time(), items))

    def _export(self, request):
        history = self._history.get(request["TableArn"].split("/")[1])
        if history is None:
            return _error("PointInTimeRecoveryUnavailableException", "Recovery is not enabled")

        def state(at):
            return next((items for when, items in reversed(history) if when < at), history[0][1])

        name = f"{time.time_ns() // 1_000_000:014}-{uuid.uuid4().hex[:8]}"
        if period := request.get("IncrementalExportSpecification"):
            start, end = period["ExportFromTime"], period["ExportToTime"]
            if end <= start:
                return _error("InvalidExportTimeException", "The period is empty")
            old, new = state(start), state(end)
            changed = [key for key in old | new if old.get(key) != new.get(key)]
            changes = [(json.loads(key), old.get(key), new.get(key)) for key in changed]
            view = period.get("ExportViewType", "NEW_AND_OLD_IMAGES")
            files = incremental_export(name, changes, start, end, view)
        else:
            at = request.get("ExportTime", time.time())
            files = full_export(name, state(at).values(), at)
        for path, data in files.items():
            self._send("s3", "PUT", f"/{request['S3Bucket']}/{request['S3Prefix']}/{path}", data)
        arn = f"{request['TableArn']}/export/{name}"
        self._exports[arn] = {"ExportArn": arn, "ExportStatus": "COMPLETED"}
        return _json({"ExportDescription": self._exports[arn]})

    def _lambda(self, request):
        _, kind, name, *_ = [*request.path.strip("/").split("/"), ""]
        body = json.loads(request.data or b"{}")
        if request.method == "DELETE":
            if name in self.mappings:
                self.mappings.pop(name).set_enabled(False)
            return _json({})
        if kind == "functions" and request.method == "POST":
            name, environment = body["FunctionName"], {"AWS_DEFAULT_REGION": REGION}
            environment |= {
                key: self.variables[key]
                for key in ("AWS_ENDPOINT_URL", "AWS_EC2_METADATA_DISABLED")
            }
            environment |= {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": "of the role"}
            self._functions[name] = Function(body, self.folder / name, environment)
            return _json({"FunctionName": name, "State": "Active"})
        if kind == "event-source-mappings" and request.method == "POST":
            name, function = str(uuid.uuid4()), self._functions[body["FunctionName"]]
            self.mappings[name] = Mapping(body, function, self._call_streams)
        if name not in self.mappings:
            return _error("ResourceNotFoundException", f"The stand-in has no {request.path}")
        if request.method == "PUT":
            self.mappings[name].set_enabled(body["Enabled"])
        return _json({"UUID": name, "State": self.mappings[name].state})


def _json(document, status=200):
    return Response(json.dumps(document), status, content_type="application/json")


def _error(kind, message):
    return _json({"__type": kind, "message": message}, 400)
