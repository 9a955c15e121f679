"""Write and read a thousand records with asyncio, using batch calls and concurrent tasks.

kvorum up
python examples/many_at_once.py
"""

import asyncio
import os

import kvorum


async def main() -> None:
    async with kvorum.aconnect() as client:
        table = client.table("default", values=kvorum.TEXT)
        readings = {f"sensor/{os.getpid()}/{number}": "21.5" for number in range(1000)}
        stored = await table.set_many(readings)
        print("written:", len(stored))

        found = await asyncio.gather(*[table.get(key) for key in readings])
        print("read:   ", sum(one.value == "21.5" for one in found))

        # Each delete carries the context of a get, so it removes only the versions that the get
        # returned.
        await asyncio.gather(
            *[table.delete(key, one.context) for key, one in zip(readings, found, strict=True)]
        )
        print("left:   ", sum(bool(one) for one in await table.get_many(readings)))


if __name__ == "__main__":
    asyncio.run(main())
