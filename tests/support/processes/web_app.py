"""A web application that connects when it is imported, for the tests with real web servers.

``wsgi`` uses the blocking client and ``asgi`` the asyncio client. A request for ``/COUNTER/USER``
adds 1 to a counter, and responds with the worker's process id and the session stored for the user.
"""

import asyncio
import os

import kvorum

client = kvorum.connect(timeout_seconds=60)
# Use the connections, so that forked workers inherit active ones.
client.table("default").get("warm")

async_client = kvorum.aconnect(timeout_seconds=60)
if os.environ.get("CONNECT_ASYNC_CLIENT_AT_IMPORT"):
    asyncio.run(async_client.connect())


def wsgi(environment, start_response):
    _, counter, user = environment["PATH_INFO"].split("/")
    session = client.table("default")[user]
    client.counters("hits")[counter].add(1)
    body = b"%d %s" % (os.getpid(), session)
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        await async_client
        await send({"type": "lifespan.startup.complete"})
        await receive()
        await async_client.close()
        await send({"type": "lifespan.shutdown.complete"})
        return
    _, counter, user = scope["path"].split("/")
    session = await async_client.table("default")[user]
    await async_client.counters("hits")[counter].add(1)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"%d %s" % (os.getpid(), session)})
