"""``GET /tables/NAME/keys/KEY?wait=30``: a get that waits until the key changes (long polling).

With ``If-None-Match``, the request waits until the record has a different ETag. Without that
header, it waits until the key has a value. The key is read once, and again whenever its change
token (``mark``) changes. See ``features/locks/watch.py``.

Responses must not be cached. A browser would add the cached ETag to the page's next request, which
would then wait for a change although the page has only asked for a value.
"""

from typing import Final

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import etag_matches
from kvorum.api.rest.keys import KeyGet
from kvorum.api.rest.query_options import Options
from kvorum.api.rest.responses import answer_problem
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.errors import code_of
from kvorum.model.users import AccessLevel
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.wire.messages import Message
from kvorum.wire.messages.changes import WaitAnswer, WaitQuery

NO_CACHE: Final = b"Cache-Control: no-cache\r\n"
NO_STORE: Final = b"Cache-Control: no-store\r\n"


class WaitingGet(KeyGet):
    """A long poll: a get that is repeated until the key has changed or the time is up."""

    __slots__ = ("_is_reading", "_mark", "_unchanged_response", "_until")

    def __init__(self, head: RequestHead, options: Options) -> None:
        super().__init__(head, options)
        if self.traced:
            raise HttpProblem(
                "bad_header",
                "a GET with the parameter 'wait' cannot be traced; remove X-Kvorum-Trace",
            )
        self._mark: int | None = None
        # True if the current request to the node reads the key. False if that request waits for a
        # new value of the key's change token, a number that changes with each write.
        self._is_reading = False
        self._until = self.connection.driver.env.now + options.wait * 1_000_000
        # The latest response that showed no change. It is sent if the wait ends without a change.
        self._unchanged_response: HttpResponse | None = None

    @override
    def _send_next(self) -> None:
        if self._is_reading:
            super()._send_next()
            return
        self.leave_call_limit()  # A long poll is slow on purpose.
        head = self._head
        # The first request only fetches the key's current change token (a number that changes with
        # each write), so it must not wait.
        wait_ms = 0
        if self._unchanged_response is not None:
            wait_ms = self._milliseconds_until(self._until)
        self._send(WaitQuery(0, self._table, head.key, head.sort_key, self._mark, wait_ms))

    @override
    def on_message(self, message: Message) -> None:
        if isinstance(message, WaitAnswer):
            self._mark = message.mark
            self._is_reading = True
            self._send_next()
        elif self._unchanged_response is not None:
            # The node refused to wait, for example during its shutdown, so respond now.
            self.finish(self._unchanged_response)
        else:
            super().on_message(message)

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        answer = self._answer_of(frame)
        if self.connection.driver.env.now < self._until and self._is_unchanged(answer):
            self._unchanged_response = answer
            self._is_reading = False
            self._send_next()
        else:
            self.finish(answer)

    @override
    def finish(self, answer: HttpResponse) -> None:
        """Respond, unless the caller has lost the right to read the key while waiting."""
        access, head = self.api.access, self._head
        if access is not None and head.caller is not None:
            need = RequiredRight(AccessLevel.READ, head.table.decode("latin-1"))
            refusal = access.refusal(head.caller, need)
            if error := refusal or access.key_refusal(head.caller, need, head.key):
                answer = answer_problem(code_of(error), str(error))
        fields = answer.fields.replace(b"\n" + NO_CACHE, b"\n")
        if NO_STORE not in fields:
            fields += NO_STORE
        super().finish(HttpResponse(answer.status, fields, answer.body, answer.compressible))

    def _is_unchanged(self, answer: HttpResponse) -> bool:
        if self._condition is None:
            return answer.status == 404
        # Only a response with status 200 is converted to 304 Not Modified, so compare the ETags of
        # siblings (300 or 409) and of a missing value (404) here. A missing value does not match
        # "*".
        has_siblings = answer.status in (300, 409)
        if has_siblings or (answer.status == 404 and self._condition.strip() != b"*"):
            etag = answer.fields.partition(b"\r\nETag: ")[2].partition(b"\r\n")[0]
            return bool(etag) and etag_matches(self._condition, etag)
        return answer.status == 304

    @override
    def waits_for_changes(self) -> bool:
        return True

    @override
    def on_eof(self) -> None:
        """Respond immediately, because the client may have disconnected."""
        self._until = 0
        if self._unchanged_response is not None and not self.done:
            self.give_up()
            self.finish(self._unchanged_response)
