"""Runs one sequence with both backends."""

import time
from collections import Counter
from collections.abc import Iterable
from importlib import import_module
from random import Random
from typing import Any

from kvorum.testing import Cluster
from tests.support.session_comparison.browser import Browser
from tests.support.session_comparison.sequences import Call, Episode, draw_episodes
from tests.support.session_comparison.verdict import Difference


class Comparison:
    def __init__(self, framework: str, cluster: Cluster, counts: Counter[str]) -> None:
        """Replace ``time.time``. ``counts`` receives the number of episodes by their verdict."""
        self._framework = framework
        self._module = import_module(f"{__package__}.{framework}_site")
        self._cluster = cluster
        self._counts = counts
        self._now = time.time()
        time.time = lambda: self._now

    def run_seed(self, seed: int) -> list[str]:
        random = Random(seed)
        settings = self._module.draw_settings(random)
        return self.run(settings, draw_episodes(random, self._module.EXTRA_VIEWS))

    def run(self, settings: Any, episodes: Iterable[Episode]) -> list[str]:
        """Return the lines of a report if kvorum's backend is worse, and otherwise no lines."""
        sites = [self._module.Site(settings, uses_kvorum) for uses_kvorum in (False, True)]
        browsers, report = [Browser(site) for site in sites], [str(settings)]
        before: dict[str, Any] = {}
        past: list[Episode] = []
        for episode in episodes:
            if episode.pause_seconds:
                self._now += episode.pause_seconds
                self._cluster.later(episode.pause_seconds)
            own, ours = (browser.play(episode) for browser in browsers)
            report.append(str(episode))
            if own == ours:
                self._counts["equal"] += 1
                before = own.state
                past.append(episode)
                continue
            difference = Difference(self._framework, settings, past, episode, before, own, ours)
            reason = difference.reason()
            if reason is None:
                return [*report, f"own:    {own}", f"kvorum: {ours}"]
            self._counts[reason.name] += 1
            if problem := _check_recovery(browsers[1]):
                return [*report, problem]
            report.append(f"new browsers, after {reason.name}")
            browsers, before, past = [Browser(site) for site in sites], {}, []
        problem = _check_recovery(browsers[1])
        return [*report, problem] if problem else []


def _check_recovery(browser: Browser) -> str:
    """Whatever has happened to a browser, it can log in, fill its cart and log out at once."""
    outcome = browser.visit(Call("form"), Call("login", "ann"), Call("write", "cart", "book"))
    state = outcome.state
    if (set(outcome.statuses), state["user"], state["cart"]) != ({200}, "ann", "book"):
        return f"cannot log in afterwards: {outcome}"
    outcome = browser.visit(Call("form"), Call("logout"))
    if (set(outcome.statuses), outcome.state["user"]) != ({200}, None):
        return f"cannot log out afterwards: {outcome}"
    return ""
