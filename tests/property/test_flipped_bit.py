"""The position of a flipped bit follows from the CRC-32."""

from zlib import crc32

from hypothesis import given
from hypothesis import strategies as st

from kvorum.storage.flipped_bit import NO_SINGLE_BIT, flipped_byte


@given(st.binary(min_size=1, max_size=300), st.data())
def test_one_flipped_bit_is_located_and_two_are_not_mistaken_for_one(data, draws):
    bits = st.integers(0, 8 * len(data) + 31)
    flips = draws.draw(st.sets(bits, min_size=1, max_size=2))
    row = int.from_bytes(data + crc32(data).to_bytes(4, "little"), "little")
    damaged = (row ^ sum(1 << bit for bit in flips)).to_bytes(len(data) + 4, "little")
    expected = min(min(flips) // 8, len(data)) if len(flips) == 1 else NO_SINGLE_BIT
    assert flipped_byte(damaged[:-4], int.from_bytes(damaged[-4:], "little")) == expected
