"""Cross-origin resource sharing (CORS), which lets web pages from other origins call a port.

No response has ``Access-Control-Allow-Credentials``. A page must therefore send its own
``Authorization`` header, and cannot use a login that the browser has stored for the port.
"""

from kvorum.api.http.headers import Headers


def preflight_permissions(headers: Headers) -> bytes:
    """Return the header lines that allow everything that a preflight request asks for."""
    fields = b""
    for kind in (b"Method", b"Headers", b"Private-Network"):
        requested = headers.get(b"access-control-request-" + kind.lower())
        if requested is not None:
            plural = b"s" if kind == b"Method" else b""
            fields += b"Access-Control-Allow-%b%b: %b\r\n" % (kind, plural, requested)
    return fields
