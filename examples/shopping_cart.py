"""Two shoppers change one cart concurrently, and neither change is lost.

Both shoppers read the cart, add an item, and write it with the context that they read. kvorum keeps
both writes as siblings, and ``update`` merges them. The example runs against any cluster:

    kvorum up
    python examples/shopping_cart.py
"""

import os

import kvorum


def merge(carts: tuple[list[str], ...]) -> list[str]:
    """Return the union of the carts, sorted so that every client computes the same result."""
    return sorted({item for cart in carts for item in cart})


def main() -> None:
    with kvorum.connect() as one, kvorum.connect() as other:
        here = one.table("default", values=kvorum.JSON)
        there = other.table("default", values=kvorum.JSON)
        key = f"cart/{os.getpid()}"

        here[key] = ["book"]
        seen = here.get(key).context
        here.put(key, ["book", "pen"], context=seen)
        there.put(key, ["book", "lamp"], context=seen)
        print("siblings:", sorted(there.get(key).values))

        stored = there.update(key, merge)
        print("merged:  ", stored.value)
        del here[key]


if __name__ == "__main__":
    main()
