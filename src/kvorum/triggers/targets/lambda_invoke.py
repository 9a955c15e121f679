"""Calls a handler in any language through Lambda's Invoke API.

AWS's runtime interface emulator and ``sam local start-lambda`` serve that API. Both report most
failures with status 200, and often without the header ``X-Amz-Function-Error``:

=================  ========================================  ====================================
The handler        Runtime interface emulator                ``sam local start-lambda``
=================  ========================================  ====================================
raises an error    200, JSON with ``errorType``              the same, mostly with the header
times out          200, the text ``Task timed out after``    200, that text or an empty body
returns nothing    200, ``null`` or an empty body            the same
exits or crashes   502, JSON with ``errorType`` or no body   200, the same body
=================  ========================================  ====================================

With ``sam``, a response without JSON can therefore mean either success or a timeout. It counts as
a failure unless the user allows it, because a wrong guess would lose changes.
"""

import json
import re
import threading
import time
from http.client import HTTPResponse
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.errors import BadRequest, Later
from kvorum.triggers.log import logger
from kvorum.triggers.targets.http_endpoint import QUOTED_BYTES, UNAVAILABLE, HttpEndpoint, TargetUrl
from kvorum.triggers.targets.lambda_handler import LambdaFunction
from kvorum.triggers.targets.target import Rejected, Unavailable

INVOKE_PATH: Final = "/2015-03-31/functions/{}/invocations"
EMULATOR_PATH: Final = INVOKE_PATH.format("function")
TIMED_OUT: Final = b"Task timed out after"
# Lambda's limit for an event and for a result. The emulator silently truncates a larger event.
PAYLOAD_BYTES_MAX: Final = 6 * 1024 * 1024
# The longest timeout that a Lambda function can have, and a minute for starting its container.
CALL_SECONDS_MAX: Final = 16 * 60
# The statuses that mean a wrong URL, throttling, a busy emulator (400) or a container that ``sam``
# cannot create (501), and so say nothing about the event.
NOT_INVOKED: Final = frozenset((400, 401, 403, 404, 405, 429, 501))
# The emulator sends the second header if it runs several calls at once.
ERROR_HEADERS: Final = ("X-Amz-Function-Error", "Error-Type")
ERROR_FIELDS: Final = ("errorType", "errorMessage")
NOT_JSON: Final = object()


def invoke_url(text: str) -> TargetUrl:
    """Parse the URL of a function. Without a path, it names the emulator's only function."""
    url = TargetUrl.parse(text)
    if url.path == "/":
        return url._replace(path=EMULATOR_PATH)
    if not re.search(INVOKE_PATH.format("[^?]+") + r"(\?|$)", url.path):
        raise BadRequest(
            "with --format lambda, the URL must be that of Lambda's Invoke API, which ends with "
            f"{INVOKE_PATH.format('FUNCTION')}; for the runtime interface emulator, omit the path"
        )
    return url


class InvokedFunction(LambdaFunction):
    """A function behind the Invoke API. Requests are not signed, so AWS itself refuses them."""

    def __init__(
        self, url: TargetUrl, timeout_seconds: float, allows_no_result: bool = False
    ) -> None:
        self._allows_no_result = allows_no_result or url.path == EMULATOR_PATH
        self._endpoint = HttpEndpoint(url, timeout_seconds)
        self._timeout_seconds = timeout_seconds

    @override
    def invoke(self, event: dict[str, Any]) -> object:
        body = json.dumps(event, separators=(",", ":")).encode()
        if len(body) > PAYLOAD_BYTES_MAX:
            raise Rejected(
                f"the event has {len(body):,} bytes, but Lambda accepts {PAYLOAD_BYTES_MAX:,}"
            )
        # The API cannot interrupt a call, so wait for its end even after the timeout. A retry
        # beside it would crash the emulator, and the old call could overwrite later changes.
        wait_seconds = max(self._timeout_seconds, CALL_SECONDS_MAX)
        warning = threading.Timer(self._timeout_seconds, self._warn_of_timeout)
        warning.daemon = True
        began_at = time.monotonic()
        warning.start()
        try:
            headers = {"X-Amz-Invocation-Type": "RequestResponse"}
            with self._endpoint.post(body, headers, wait_seconds) as response:
                content = response.read(PAYLOAD_BYTES_MAX)
                result = _result_of(response, content, self._allows_no_result)
        finally:
            warning.cancel()
        if time.monotonic() - began_at > self._timeout_seconds:
            raise Rejected(
                f"the handler has not returned within {self._timeout_seconds:g} seconds; raise "
                "--timeout if it needs more time"
            )
        return result

    def _warn_of_timeout(self) -> None:
        logger.warning(
            "the handler has not returned within %g seconds and cannot be interrupted, so the "
            "trigger waits for the call to end; give the function a timeout below --timeout",
            self._timeout_seconds,
        )


def _result_of(response: HTTPResponse, body: bytes, allows_no_result: bool) -> object:
    """Return the handler's result. Raises as ``Target.deliver`` does."""
    try:
        document = json.loads(body)
    except ValueError:
        document = NOT_JSON
    quoted = repr(body[:QUOTED_BYTES].decode("utf-8", "replace").strip())
    problem = f"the Invoke API responded with {response.status} {response.reason}: {quoted}"
    if response.status in NOT_INVOKED:
        raise Later(problem)
    if isinstance(document, dict) and any(field in document for field in ERROR_FIELDS):
        description = ": ".join(str(document[name]) for name in ERROR_FIELDS if name in document)
        raise Rejected(f"the handler has failed: {description[: 5 * QUOTED_BYTES]}")
    if response.status != 200:
        raise Unavailable(problem) if response.status in UNAVAILABLE else Rejected(problem)
    if any(map(response.getheader, ERROR_HEADERS)):
        raise Rejected(f"the handler has failed: {quoted}")
    if document is not NOT_JSON:
        return document
    if TIMED_OUT in body:
        raise Rejected(f"the handler has failed: {quoted}")
    # The missing part of a response, or a damaged object, may have listed failed records.
    if response.length or body.lstrip().startswith(b"{"):
        raise Rejected(f"the handler's result is incomplete or invalid JSON: {quoted}")
    if not allows_no_result:
        raise Rejected(
            f"the response is {f'not JSON ({quoted})' if body else 'empty'}, which in sam can "
            "mean a timeout or crash; if the handler returns nothing, pass --allow-no-result"
        )
    return None
