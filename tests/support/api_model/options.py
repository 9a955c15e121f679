"""The options ``r``, ``w``, ``durability``, ``sloppy`` and ``retry``, and their effect on results.

A quorum is only ever raised, to ``n``, so the table's settings still say what a read must see.
"""

from tests.support.api_model.model.history import Mismatch

# The share of the calls of a random program that use the table's settings.
PLAIN_SHARE = 0.75


def read_options(c):
    if c.is_atomic:
        return {}
    n = c.program.n
    cases = ({}, {"r": n}, {"r": n, "sloppy": False}, {"sloppy": True})
    return dict(c.choose("read options", cases, PLAIN_SHARE))


def write_options(c, has_retry=True):
    if c.is_atomic:
        return {}
    n = c.program.n
    cases = [{}, {"w": n}, {"w": n, "sloppy": False}, {"durability": "all"}]
    cases.append({"durability": "quorum", "sloppy": True} | ({"retry": False} if has_retry else {}))
    return dict(c.choose("write options", cases, PLAIN_SHARE))


def check_read(plan, call, found, options):
    """Check that a get has read the replicas that its options, or its table's plan, demand."""
    if not options.get("sloppy", plan.sloppy_reads) and found.fallback_read:
        raise Mismatch("wrong quorum: a strict read has used a fallback node")
    if call.is_healthy and len(set(found.replicas)) < options.get("r", plan.r):
        raise Mismatch(f"wrong quorum: a read with {options} has read only {found.replicas}")


def check_write(plan, call, stored, options, has_fallbacks):
    """Check the acknowledgments of a write in the same way."""
    w = options.get("w", plan.w)
    is_strict = not options.get("sloppy", plan.sloppy)
    if is_strict and stored.fallbacks_acked and stored.primaries_acked < w:
        raise Mismatch(f"wrong quorum: a strict write has counted a fallback node: {stored.acks}")
    # Like a get, a sloppy write reads a fallback node as soon as an owner is late.
    if call.is_healthy and stored.partial_read and (is_strict or not has_fallbacks):
        raise Mismatch(f"wrong quorum: a write with {options} has not read the available owners")
    durability = options.get("durability", plan.durability.name.lower())
    on_disk = {"none": 0, "one": 1, "quorum": w // 2 + 1, "all": w}[durability]
    if call.is_healthy and (stored.w != w or len(stored.acks) < w or stored.on_disk < on_disk):
        raise Mismatch(f"wrong quorum: a write with {options} has w={stored.w} and {stored.acks}")
