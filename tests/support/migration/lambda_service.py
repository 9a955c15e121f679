"""As much of AWS Lambda as it takes to run a zipped Python handler on a stream of one shard."""

import json
import subprocess
import sys
import threading
import zipfile
from base64 import b64decode
from io import BytesIO

# Calls the handler for each line of its input, and prints whether the call has succeeded.
RUNTIME = """
import importlib, json, sys, traceback
module, name = sys.argv[1].split(".")
handler = getattr(importlib.import_module(module), name)
for line in sys.stdin:
    try:
        handler(json.loads(line), None)
        print("ok", flush=True)
    except Exception:
        traceback.print_exc(limit=0, chain=False)
        print("error", flush=True)
"""


class Function:
    def __init__(self, request, folder, environment):
        zipfile.ZipFile(BytesIO(b64decode(request["Code"]["ZipFile"]))).extractall(folder)
        self._folder, self._handler = folder, request["Handler"]
        self._environment = environment | request.get("Environment", {}).get("Variables", {})
        self._process = None

    def invoke(self, event):
        """Return whether the handler has succeeded. Its errors go to ``lambda.log``."""
        if self._process is None:
            with (self._folder.parent / "lambda.log").open("ab") as log:
                self._process = subprocess.Popen(
                    [sys.executable, "-c", RUNTIME, self._handler],
                    cwd=self._folder,
                    env=self._environment,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                )
        try:
            self._process.stdin.write(json.dumps(event).encode() + b"\n")
            self._process.stdin.flush()
            response = self._process.stdout.readline()
        except BrokenPipeError:
            response = b""
        if not response:
            self.close()
        return response == b"ok\n"

    def close(self):
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None


class Mapping:
    """An event source mapping with Lambda's defaults: batches of 100, and unlimited retries."""

    def __init__(self, request, function, call_streams):
        self.failures = self.idle_polls = 0
        self._function, self._call, self._arn = function, call_streams, request["EventSourceArn"]
        (shard,) = self._call("DescribeStream", StreamArn=self._arn)["StreamDescription"]["Shards"]
        self._iterator = self._call(
            "GetShardIterator",
            StreamArn=self._arn,
            ShardId=shard["ShardId"],
            ShardIteratorType=request["StartingPosition"],
        )["ShardIterator"]
        self._stop = threading.Event()
        self._thread = None
        self.set_enabled(True)

    @property
    def state(self):
        return "Disabled" if self._thread is None else "Enabled"

    def set_enabled(self, is_enabled):
        if self._thread is not None:
            self._stop.set()
            self._thread.join()
            self._thread = None
        if is_enabled:
            self._stop.clear()
            self._thread = threading.Thread(target=self._poll)
            self._thread.start()

    def _poll(self):
        while not self._stop.wait(0.25):
            page = self._call("GetRecords", ShardIterator=self._iterator, Limit=100)
            records = [record | {"eventSourceARN": self._arn} for record in page["Records"]]
            if not records or self._function.invoke({"Records": records}):
                self._iterator = page["NextShardIterator"]
                self.idle_polls += not records
            else:
                self.failures += 1
        self._function.close()
