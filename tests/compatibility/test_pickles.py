"""Results that an application pickled with an earlier release, for example into a cache."""

import pickle
from pathlib import Path

# A dictionary of results from a simulated cluster. "k" had two siblings, "one" had the value 7,
# and "x" was a key of an atomic table.
SAMPLE = Path(__file__).parent / "releases" / "0.2.0.dev0+b936c2a" / "results.pickle"


def test_results_pickled_by_an_earlier_release_can_be_loaded():
    results = pickle.loads(SAMPLE.read_bytes())
    assert sorted(results["siblings"].values) == [b"a", b"b"]
    assert [results[codec].value for codec in ("found", "text", "json")] == [b"7", "7", 7]
    assert results["stored"].context
    assert results["stored"].partial_read is False
    assert (results["record"].key, results["record"].found.value) == (b"x", b"y")
    assert (results["change"].key, results["change"].value) == (b"x", b"y")
    assert results["table"].resolution == "atomic"
    assert results["table"].extra_options == {}
    assert [member.name for member in results["topology"].members] == ["a", "b", "c"]
    assert results["status"].name == "a"
