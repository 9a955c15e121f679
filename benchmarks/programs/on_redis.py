"""The usual forms of the programs on Redis. Each write waits until one replica has it."""

import json
import time
from typing import Any, Final

from benchmarks.programs.on_kvorum import PROFILE, TTL_SECONDS, USERS, VALUE, Programs

LOCK_POLL_SECONDS: Final = 0.01
SELL: Final = """
if tonumber(redis.call('get', KEYS[1])) > 0 then return redis.call('decr', KEYS[1]) end
"""


def connect(port: int) -> Any:
    import redis

    return redis.Redis("127.0.0.1", port)


def prepare(client: Any, records: int) -> None:
    """Store the same data as ``on_kvorum.prepared`` does."""
    client.mset({f"price/{user}": VALUE for user in range(USERS)})
    client.mset({"lamp": 10**9, "leader": "other"})
    client.zadd("scores", {f"player {number}": number for number in range(records)})
    client.lpush("mail", *["task"] * records)


def programs(client: Any) -> Programs:
    """Return the programs for one client, under the same names as in ``on_kvorum``."""
    sell = client.script_load(SELL)

    def write() -> Any:
        return client.pipeline(transaction=False)

    def send(pipeline: Any) -> Any:
        """Run the commands in one round trip, and return the result of the first."""
        return pipeline.wait(1, 0).execute()[0]

    def use_session(number: int) -> None:
        key = f"session/{number % USERS}"
        client.hgetall(key)
        send(write().hset(key, "page", number).expire(key, TTL_SECONDS))

    def extend_history(number: int) -> None:
        send(write().lpush(f"orders/{number % USERS}", "book"))
        client.lrange(f"orders/{number % USERS}", 0, 1)

    def hold_lock(number: int) -> None:
        while not send(write().set("job", number, nx=True, ex=30)):
            time.sleep(LOCK_POLL_SECONDS)
        send(write().delete("job"))

    def run_job(number: int) -> None:
        send(write().lpush("mail", "task"))
        task = send(write().lmove("mail", "taken", "RIGHT", "LEFT"))
        send(write().lrem("taken", 1, task))

    def count_request(user: object) -> None:
        send(write().incr(f"limit/{user}").expire(f"limit/{user}", 120))

    def read_own_write(number: int) -> None:
        send(write().set(f"profile/{number % USERS}", json.dumps(PROFILE)))
        json.loads(client.get(f"profile/{number % USERS}"))

    def merge_notes(number: int) -> None:
        send(write().sadd(f"notes/{number % USERS}", f"line {number % 7}"))
        client.smembers(f"notes/{number % USERS}")

    return {
        "Cart: change an item": lambda n: send(write().hset(f"cart/{n % USERS}", n % 7, n)),
        "Session: read and write": use_session,
        "Counter: add": lambda n: send(write().incr(f"views/{n % USERS}")),
        "History: append, and read the last two": extend_history,
        "Unique name": lambda n: send(write().set(f"user/{n}", json.dumps(PROFILE), nx=True)),
        "Stock: sell": lambda n: send(write().evalsha(sell, 1, "lamp")),
        "Cache: set": lambda n: send(write().set(f"price/{n % USERS}", VALUE, ex=TTL_SECONDS)),
        "Cache: get": lambda n: client.get(f"price/{n % USERS}"),
        "Lock: acquire and release": hold_lock,
        "Leader election: ask for a taken lock": lambda n: client.set("leader", n, nx=True, ex=10),
        "Queue: submit, claim and delete": run_job,
        "Rate limit: allow": lambda n: count_request(n // 3),
        "Rate limit: refuse": lambda n: count_request("busy"),
        "Leaderboard: record": lambda n: send(write().zadd("new-scores", {f"player {n}": n})),
        "Leaderboard: top ten": lambda n: client.zrevrange("scores", 0, 9, withscores=True),
        "Read your own write": read_own_write,
        "Merge siblings": merge_notes,
    }
