"""moto's DynamoDB on loopback, as a stand-in for AWS that this project has not written."""

import json
import threading
from base64 import b64decode
from contextlib import closing

import boto3
from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import WSGIRequestHandler, make_server
from werkzeug.test import Client

from tests.support.migration.profiles import REGION


class _Handler(WSGIRequestHandler):
    def log(self, *arguments):
        """Keep requests out of the output."""


class Moto:
    def __init__(self):
        self._moto = DomainDispatcherApplication(create_backend_app)
        self._mutex = threading.Lock()  # moto is not thread-safe.
        application = Request.application(self._respond)
        self._http = make_server("127.0.0.1", 0, application, True, request_handler=_Handler)
        self._thread = threading.Thread(target=self._http.serve_forever, args=(0.05,))
        self.url = f"http://127.0.0.1:{self._http.server_port}"

    def client(self):
        session = boto3.Session("any", "any", region_name=REGION)
        return closing(session.client("dynamodb", endpoint_url=self.url))

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._http.shutdown()
        self._thread.join()
        Client(self._moto).post("/moto-api/reset")

    def _respond(self, request):
        with self._mutex:
            response = Response.from_app(self._moto, request.environ, buffered=True)
        if not request.headers["X-Amz-Target"].endswith(".GetRecords"):
            return response
        page = json.loads(response.data)
        for record in page.get("Records", ()):
            for value in record["dynamodb"]["Keys"].values():
                if "B" in value:  # moto encodes a binary key twice, unlike the images.
                    value["B"] = b64decode(value["B"]).decode()
        return Response(json.dumps(page), response.status_code, content_type="application/json")
