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

        results = await asyncio.gather(*[table.get(key) for key in readings])
        print("read:   ", sum(result.value == "21.5" for result in results))

        # Each delete carries the context of a get, so it removes only the versions that the get
        # returned.
        await asyncio.gather(
            *[
                table.delete(key, result.context)
                for key, result in zip(readings, results, strict=True)
            ]
        )
        print("left:   ", sum(bool(result) for result in await table.get_many(readings)))


if __name__ == "__main__":
    asyncio.run(main())
