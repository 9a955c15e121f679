"""Shopping carts with FastAPI. Each cart is a map, so kvorum merges concurrent changes to it.

pip install fastapi uvicorn
kvorum up
uvicorn --port 8080 --app-dir examples web_fastapi:app
curl -X PUT "http://127.0.0.1:8080/carts/alice/book?quantity=2"
curl http://127.0.0.1:8080/carts/alice
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import kvorum


@asynccontextmanager
async def connected(app: FastAPI) -> AsyncIterator[None]:
    async with kvorum.aconnect() as client:  # One client serves all requests of a process.
        await client.create_table("carts", resolution="map")
        app.state.carts = client.maps("carts")
        yield


app = FastAPI(lifespan=connected)


@app.get("/carts/{user}")
async def show(request: Request, user: str) -> dict[str, int]:
    cart: dict[str, int] = await request.app.state.carts[user].read()
    return cart


@app.put("/carts/{user}/{item}", status_code=204)
async def add(request: Request, user: str, item: str, quantity: int) -> None:
    await request.app.state.carts[user].change({item: quantity})


@app.delete("/carts/{user}/{item}", status_code=204)
async def remove(request: Request, user: str, item: str) -> None:
    await request.app.state.carts[user].change(remove=[item])


@app.exception_handler(kvorum.KvorumError)
async def unavailable(request: Request, error: kvorum.KvorumError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, status_code=503)
