"""HTTP Basic authentication (RFC 7617) with a user's name and key, over TLS only."""

from binascii import Error as Base64Invalid
from binascii import a2b_base64
from typing import TYPE_CHECKING

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.headers import Headers
from kvorum.errors import Overloaded, Refused, code_of
from kvorum.model.rate_limits import USER_LIMITS
from kvorum.protocol.connections.authorization import WRONG_LOGIN, Access, Caller
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.protocol.tenancy.tenants import user_tenant

if TYPE_CHECKING:
    from kvorum.api.http.connection import HttpConnection

NO_LOGIN = (
    "this cluster requires credentials: send a user's name and access key, as in `curl --user "
    "shop.1:KEY`"
)


def admit(
    access: Access,
    connection: "HttpConnection",
    headers: Headers,
    need: RequiredRight,
    limits: tuple[str, ...] = USER_LIMITS,
) -> Caller | None:
    """Authenticate and authorize a request, and count it against the caller's rate limit.

    Returns the caller, or None if the request has no credentials and needs none. Raises
    ``HttpProblem`` if the credentials are missing, wrong or insufficient, or were sent unencrypted.
    """
    header = headers.get(b"authorization")
    encrypted = connection.proven_name() is not None
    if header is None:
        if encrypted and access.is_required:
            raise HttpProblem("login_required", NO_LOGIN)
        if encrypted:
            access.note_client(None, connection.peer_name())
        return None
    if not encrypted:
        raise HttpProblem(
            "not_allowed",
            "an access key was sent without TLS, so others may have read it: use https, and "
            "replace the access key",
        )
    name, key = credentials_in(header)
    try:
        caller = access.log_in(name, key, connection.peer_name())
    except Overloaded as error:
        raise HttpProblem("overloaded", str(error)) from None
    if caller is None:
        raise HttpProblem("login_required", WRONG_LOGIN)
    access.note_client(caller, caller.peer)
    connection.tenant = user_tenant(caller.user)
    check(access, caller, need, limits)
    return caller


def credentials_in(header: bytes) -> tuple[str, str]:
    """Return the name and key in an Authorization header. Both are empty if it is malformed."""
    scheme, _, encoded = header.strip().partition(b" ")
    try:
        login = a2b_base64(encoded) if scheme.lower() == b"basic" else b""
    except Base64Invalid:
        login = b""
    name, _, key = login.decode("utf-8", "replace").partition(":")
    return name, key


def check(
    access: Access, caller: Caller, need: RequiredRight, limits: tuple[str, ...] = USER_LIMITS
) -> None:
    """Raise ``HttpProblem`` if the caller lacks the required right or exceeds its rate limit."""
    if refusal := access.refusal(caller, need):
        raise HttpProblem("not_allowed", str(refusal))
    if throttled := access.count(caller, limits):
        raise HttpProblem("throttled", str(throttled), wait_ms=throttled.wait_ms)


def raise_if_refused(refusal: Refused | None) -> None:
    if refusal is not None:
        raise HttpProblem(code_of(refusal), str(refusal))
