"""Decides whether the manual allows a difference between the two backends.

The decision rests on the calls and on what the browsers observe, and never on kvorum's table.
"""

from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from typing import Any

from tests.support.session_comparison.browser import Outcome
from tests.support.session_comparison.sequences import (
    DEVICE_USER,
    LIFETIME_SECONDS,
    Call,
    Episode,
    Step,
)


class Reason(Enum):
    """The allowed differences. Each value is a quotation from ``docs/frameworks.md``."""

    AS_INTENDED = "Overlapping requests keep each other's changes"
    NEW_TOKEN = "Changes that a request makes with the old token do not reach the new session"
    ENDED_SESSION = "A browser that is left with the token of an ended session has an empty session"
    KEPT_FORM = "keeps only Flask-WTF's CSRF token"
    LONGER_LIFETIME = "A session expires after `ttl_seconds` without a request"


@dataclass
class Difference:
    framework: str
    settings: Any
    past: list[Episode]  # The browser's earlier episodes, whose outcomes were equal.
    episode: Episode
    before: dict[str, Any]  # The state before the episode.
    own: Outcome
    ours: Outcome

    def reason(self) -> Reason | None:
        """Return why the difference is allowed, or None if kvorum's backend is worse."""
        is_flask = self.framework == "flask"
        if is_flask and self.episode.ends_session:
            has_kept_form = self.ours.state == self.own.state | {"form works": True}
            return Reason.KEPT_FORM if has_kept_form else None
        if not self.episode.calls:
            return Reason.LONGER_LIFETIME if is_flask and self._has_outlived() else None
        if not all(map(self._has_good_status, range(len(self.episode.calls)))):
            return None
        # The parts of the state that are neither as with the framework nor as the calls intended.
        unexpected = {
            name: value
            for name, value in self.ours.state.items()
            if value != self.own.state[name] and value not in self._intended(name)
        }
        if not unexpected:
            return Reason.AS_INTENDED
        if not is_flask or not self.episode.is_disturbed:
            return None
        if self.ours.lineage and self.ours.lineage != self.own.lineage:
            # Flask has sent its cookie again, and has thereby replaced that of another response.
            unexpected = {
                name: value for name, value in unexpected.items() if not self._is_inherited(name)
            }
            if not unexpected:
                return Reason.NEW_TOKEN
        if self._has_flask_undone_an_ending() and unexpected.items() <= self._empty.items():
            has_lost_login = "user" in unexpected and self._ends_with_login()
            return None if has_lost_login else Reason.ENDED_SESSION
        return None

    @property
    def _empty(self) -> dict[str, Any]:
        """The state of a browser with an empty session."""
        return dict.fromkeys(self.own.state) | {"user": self.ours.remembered, "form works": False}

    def _has_outlived(self) -> bool:
        """Return whether a session that was used within its lifetime has stayed as it was."""
        idle = takewhile(lambda episode: not episode.calls, reversed([*self.past, self.episode]))
        idle_seconds = sum(episode.pause_seconds for episode in idle)
        is_pause = bool(self.episode.pause_seconds)
        return is_pause and idle_seconds < LIFETIME_SECONDS and self.ours.state == self.before

    def _has_good_status(self, index: int) -> bool:
        call, status = self.episode.calls[index], self.ours.statuses[index]
        if status in (self.own.statuses[index], 500 if call.raises else 200):
            return True
        # The framework's own backend can lose a change of the CSRF token, and accept an old form.
        is_refused_form = call.is_post and status == (400 if self.framework == "flask" else 403)
        others = self._wishes("form works").keys() - {index}
        is_outdated = any(self.episode.precedes(other, index) for other in others)
        may_be_overwritten = len(self.episode.calls) > 2 and bool(others)
        return is_refused_form and (is_outdated or may_be_overwritten)

    def _intended(self, name: str) -> list[Any]:
        """Return the values that the last calls which concern a part of the state asked for."""
        wishes = self._wishes(name)
        if name == "form works":
            return [True, *wishes.values(), self.before.get(name, False)]
        # After a change of the cookie, a later call may have gone to a session that is now lost.
        later = [index for index in wishes if not self._is_in_lost_session(index)]
        if self.framework == "flask" and name != "user":
            # An older value is no worse if Flask has lost the later change too.
            later = [index for index in later if index in self.own.lineage]
        values = [
            value
            for index, value in wishes.items()
            if not any(self.episode.precedes(index, other) for other in later)
        ]
        return values or [self.before.get(name)]

    def _is_in_lost_session(self, index: int) -> bool:
        return any(
            call.view in ("adopt", "forget", "guest")
            and (other == index or self.episode.precedes(other, index))
            and other not in self.own.lineage
            for other, call in enumerate(self.episode.calls)
        )

    def _is_inherited(self, name: str) -> bool:
        """Return whether a part of the state can be that of the session in kvorum's cookie."""
        wishes = self._wishes(name)
        in_lineage = [wishes[index] for index in self.ours.lineage if index in wishes]
        value, before = self.ours.state[name], self.before.get(name)
        if name == "user":
            return value == [before, *in_lineage][-1]
        return value in (before, *wishes.values())

    def _has_flask_undone_an_ending(self) -> bool:
        """Return whether Flask's browser has missed the cookie of a call that ends a session."""
        return any(
            self._may_end_session(index) and index not in self.own.lineage
            for index in range(len(self.episode.calls))
        )

    def _may_end_session(self, index: int) -> bool:
        call = self.episode.calls[index]
        users = {self.before.get("user")} | {
            user
            for other, user in self._wishes("user").items()
            if self.episode.precedes(other, index)
        }
        if call.view == "login":
            unaffected = {None} if self.settings.login == "clear" else {None, call.name}
            return self.settings.login == "clear, unknown field" or bool(users - unaffected)
        if call.view == "remove":  # It may remove the last field.
            return None in users and not (self.settings.csrf and self.before.get("form works"))
        return call.view in ("logout", "clear", "renew")

    def _ends_with_login(self) -> bool:
        """Return whether the last response to arrive belongs to the login of another user."""
        index, step = self.episode.steps[-1]
        wishes = self._wishes("user")
        earlier = [user for other, user in wishes.items() if self.episode.precedes(other, index)]
        is_login = step is Step.ARRIVE and self.episode.calls[index].view == "login"
        return is_login and wishes.get(index) not in (None, self.before.get("user"), *earlier)

    def _wishes(self, name: str) -> dict[int, Any]:
        """Return the value that each served call asks for in a part of the state."""
        return {
            index: self._wish(call)[name]
            for index, call in enumerate(self.episode.calls)
            if self.ours.statuses[index] in (200, 500) and name in self._wish(call)
        }

    def _wish(self, call: Call) -> dict[str, Any]:
        """Return the changes of the state that a call asks for."""
        empty = self._empty
        is_flask = self.framework == "flask"
        clears = not is_flask or self.settings.login.startswith("clear")
        if call.raises and not is_flask:
            return {}  # Django does not save the session.
        match call.view:
            case "write" | "remove":
                return {call.name: call.value or None}
            case "prolong":
                return {"is prolonged": True}
            case "login":
                is_switch = self.before.get("user") not in (None, call.name)
                if clears and (is_flask or is_switch):
                    return empty | {"user": call.name}
                return {"user": call.name} | ({} if is_flask else {"form works": False})
            case "logout":
                return (empty if clears else {}) | {"user": None}
            case "clear" | "guest":
                return empty
            case "forget" if not is_flask and self.settings.save_every_request:
                return {}  # Django's middleware sets the cookie again.
            case "forget" if not call.raises:
                return empty
            case "adopt" if not call.raises:
                return empty | {"user": DEVICE_USER}
        return {}
