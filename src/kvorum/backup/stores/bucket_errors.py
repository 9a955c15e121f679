"""Converts the errors of obstore to ``OSError``, with messages that contain no secrets.

obstore's messages quote URLs and responses, which can contain signatures and session tokens. Only
the HTTP status, the provider's error code and its explanation are taken from a response.
"""

import errno
import os
import re
from html import unescape
from http import HTTPStatus
from typing import Final

from obstore import exceptions

from kvorum.backup.stores.providers import Provider
from kvorum.backup.stores.store import BucketDenied, BucketUnavailable, CredentialsExpired
from kvorum.base.variables import variable

# Text as a code: obstore has no attributes for the status, the error code or a redirect.
STATUS: Final = re.compile(r"\bstatus(?: code)?: ([0-9]{3})\b")
CODE: Final = re.compile(r"<Code>([A-Za-z.]{1,60})</Code>")
EXPLANATION: Final = re.compile(r"<(?:Message|Details)>([^<\n]*)")
EXPLANATION_LENGTH_MAX: Final = 400
# The query of a URL, or a token that obstore has obtained by itself.
POSSIBLE_SECRET: Final = re.compile(r"\?\S+|[A-Za-z0-9+/=%]{40,}")
# The innermost cause of a network error, in the structure that follows obstore's message.
CAUSE: Final = re.compile(r'message: "([\w ]+)"|\b(TimedOut|dns error)\b')
CERTIFICATE: Final = re.compile(r"\bInvalidCertificate\(\s*(\w+)")
SECRET_NAME: Final = re.compile(r"key|secret|token|connection_string", re.IGNORECASE)
NO_BUCKET: Final = ("NoSuchBucket", "ContainerNotFound")
BAD_CREDENTIALS: Final = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired")
NEEDS_CHECKSUM: Final = ("InvalidRequest", "MissingContentMD5")
TRANSIENT: Final = ("RequestTimeout", "ConditionalRequestConflict", "OperationAborted")
FULL: Final = ("QuotaExceeded", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded")


class BucketRefused(OSError):
    """The server rejected a request, for example because the bucket does not exist."""


class ChecksumRequired(BucketRefused):
    """The server may want a checksum with each upload, as S3 does under Object Lock."""


def convert(error: Exception, url: str, provider: Provider) -> OSError:
    """Return the error to raise for a failed request about the file ``url``."""
    text = str(error)
    status = int(match[1]) if (match := STATUS.search(text)) else 0
    code = match[1] if (match := CODE.search(text)) else ""
    response = f"HTTP {status} {code}".strip()
    if explanation := _explanation(text, provider):
        response += f": {explanation}"
    server = provider.endpoint or "the provider"
    if code in NO_BUCKET:
        return BucketRefused(errno.ENXIO, f"no such bucket at {server}; create it first", url)
    if isinstance(error, FileNotFoundError | exceptions.NotFoundError):
        return FileNotFoundError(errno.ENOENT, "no such file", url)
    if (
        isinstance(error, exceptions.AlreadyExistsError | exceptions.PreconditionError)
        and code not in TRANSIENT
    ):
        return FileExistsError(errno.EEXIST, f"{server} reported a conflict ({response})", url)
    if code in FULL or status == HTTPStatus.INSUFFICIENT_STORAGE:
        return OSError(errno.ENOSPC, f"the bucket is full ({response})", url)
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN) or code in BAD_CREDENTIALS:
        return _denial(f"{server} denied access ({response})", code, url, provider)
    if isinstance(error, exceptions.UnauthenticatedError) and not status:
        return _denial("the credentials could not be renewed", code, url, provider)
    if status == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
        return BucketRefused(errno.ERANGE, "the range is beyond the end of the file", url)
    if status == HTTPStatus.NOT_IMPLEMENTED or isinstance(error, NotImplementedError):
        return BucketRefused(errno.ENOTSUP, f"{server} does not support this request", url)
    is_transient = (
        status >= HTTPStatus.INTERNAL_SERVER_ERROR
        or status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
        or code in TRANSIENT
    )
    if is_transient:
        return BucketUnavailable(errno.EIO, f"{server} is unavailable ({response})", url)
    if status or "BareRedirect" in text:
        problem = f"rejected the request ({response})" if status else "redirected the request"
        advice = "Check the endpoint and the region (AWS_REGION for S3)"
        refusal = ChecksumRequired if code in NEEDS_CHECKSUM else BucketRefused
        return refusal(errno.EINVAL, f"{server} {problem}. {advice}", url)
    if match := CERTIFICATE.search(text):
        problem = (
            f"the TLS certificate of {server} was rejected ({match[1]}). If it is from a private "
            "certificate authority, set AWS_CA_BUNDLE (for S3) or SSL_CERT_FILE to the PEM file "
            "of that authority"
        )
        return BucketDenied(errno.EPROTO, problem, url)
    cause = match[1] or match[2] if (match := CAUSE.search(text)) else summary(error, provider)
    return BucketUnavailable(errno.EIO, f"the request to {server} failed: {cause}", url)


def _denial(problem: str, code: str, url: str, provider: Provider) -> BucketDenied:
    advice = f"Check the credentials ({provider.variables}) and their permissions"
    if code == "RequestTimeTooSkewed":
        advice = "Correct the clock of this machine"
    elif code == "ExpiredToken" and variable("AWS_SESSION_TOKEN"):
        advice = (
            "Start the command again with a new AWS_SESSION_TOKEN, or use AWS_PROFILE, whose "
            "credentials can be renewed while the command runs"
        )
        return CredentialsExpired(errno.EACCES, f"{problem}. {advice}", url)
    return BucketDenied(errno.EACCES, f"{problem}. {advice}", url)


def _explanation(text: str, provider: Provider) -> str:
    """Return the server's own description of an error, if the response has one."""
    response = text.partition("Debug source:")[0]
    found = " ".join(dict.fromkeys(EXPLANATION.findall(response)))
    found = POSSIBLE_SECRET.sub("...", _without_secrets(unescape(found), provider))
    return "".join(filter(str.isprintable, found))[:EXPLANATION_LENGTH_MAX].rstrip(". ")


def summary(error: Exception, provider: Provider) -> str:
    """Return the first line of an error, without secrets, quoted text or the queries of URLs."""
    text = _without_secrets(str(error), provider)
    return re.sub(r'\?\S+|["{<].*', "...", text.partition("\n")[0])


def _without_secrets(text: str, provider: Provider) -> str:
    for name, value in [*os.environ.items(), *provider.config.items()]:
        if SECRET_NAME.search(name) and value.strip():
            text = re.sub(rf"(?<!\w){re.escape(value.strip())}(?!\w)", "...", text)
    return text
