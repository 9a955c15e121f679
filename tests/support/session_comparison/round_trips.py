"""Prints, as JSON, the round trips to the cluster that each request of a fixed visit makes."""

import json
import sys
from collections.abc import Iterator
from itertools import product
from typing import Any
from unittest import mock

from kvorum.testing import Cluster
from tests.support.session_comparison import django_site, flask_site
from tests.support.session_comparison.browser import Browser
from tests.support.session_comparison.sequences import Call

VISIT = """plain, read, write cart 1, remove cart, write cart 2, form, login ann, plain, read,
    write cart 3, stale, form, login ann, form, login ben, renew, form, logout, read, form,
    login ann, form, logout, form, login ann, clear, write cart 4, EXPIRE, read, write cart 5"""


def sites() -> Iterator[tuple[Any, Any]]:
    for login, permanent in product(flask_site.USER_FIELDS, ("never", "at login", "always")):
        yield flask_site, flask_site.Settings(login, permanent, True, True)
    for save_every_request, csrf_in_session in product((False, True), repeat=2):
        yield django_site, django_site.Settings(save_every_request, False, csrf_in_session)


def count_round_trips(cluster: Cluster) -> Iterator[tuple[str, int]]:
    for module, settings in sites():
        site = module.Site(settings, uses_kvorum=True)
        site.peek = lambda environ: {}
        Browser(site).visit(Call("write", "cart", "0"))  # This opens the table.
        browser = Browser(site)
        for number, words in enumerate(map(str.split, VISIT.split(","))):
            with mock.patch.object(cluster, "record_step") as record_request:
                if words == ["EXPIRE"]:
                    for cookie in browser.jar:
                        cookie.value = cookie.value[::-1]
                else:
                    assert browser.visit(Call(*words)).statuses == [200]
            yield f"{settings} {number} {words}", record_request.call_count


if __name__ == "__main__":
    # The clock stands still, so that no session becomes due for a refresh.
    with Cluster(1, engine="memory") as cluster, mock.patch("time.time", return_value=2e9):
        json.dump(dict(count_round_trips(cluster)), sys.stdout)
