"""Generates the settings of a site, and what a browser does there."""

from dataclasses import dataclass
from enum import Enum
from random import Random

LIFETIME_SECONDS = 10_000
# No sum of these falls into the last minutes of a lifetime, where backends may round differently.
PAUSES_SECONDS = (5, 70, 4_000, 7_000, 20_000)
FIELDS = ("cart", "theme")
USERS = ("ann", "ben")
DEVICE_USER = "cleo"  # The user of another device, whose session the view "adopt" hands over.


class Step(Enum):
    SEND = "the browser sends the request, with its current cookies"
    VIEW = "the view runs"
    SAVE = "the session is saved"
    ARRIVE = "the response reaches the browser"


@dataclass(frozen=True)
class Call:
    view: str
    name: str = ""  # A user or a field.
    value: str = ""
    raises: bool = False  # Whether the view raises after it has done its work.

    def __str__(self) -> str:
        return " ".join(filter(None, (self.view, self.name, self.value, "raises" * self.raises)))

    @property
    def is_post(self) -> bool:
        return self.view in ("login", "logout")


@dataclass(frozen=True)
class Episode:
    calls: tuple[Call, ...] = ()
    steps: tuple[tuple[int, Step], ...] = ()  # Each step has the index of its call.
    pause_seconds: int = 0  # The time that passes first.
    ends_session: bool = False  # Whether the session is first ended outside the browser.

    def __str__(self) -> str:
        parts = [f"{self.pause_seconds} s pass"] if self.pause_seconds else []
        parts += ["the session is ended elsewhere"] if self.ends_session else []
        parts += map(str, self.calls)
        if self.is_disturbed:
            parts.append(" ".join(f"{step.name}{index}" for index, step in self.steps))
        return "; ".join(parts)

    @property
    def is_disturbed(self) -> bool:
        return self.steps != in_turn(*self.calls).steps

    def precedes(self, first: int, second: int) -> bool:
        """Return whether the first call's response arrived before the second call was sent."""
        return (first, Step.ARRIVE) in self.steps[: self.steps.index((second, Step.SEND))]


def in_turn(*calls: Call) -> Episode:
    return Episode(calls, tuple((index, step) for index in range(len(calls)) for step in Step))


def draw_episodes(random: Random, extra_views: tuple[str, ...]) -> list[Episode]:
    """Return a sequence. ``extra_views`` are the views that only this site has."""
    views = ("login", "write") * 3 + ("logout", "read") * 2 + ("form", "remove", "plain")
    views += ("clear", "renew", "adopt", "forget", *extra_views)

    def draw_call(view: str = "") -> Call:
        view = view or random.choice(views)
        names = {"login": USERS, "write": FIELDS, "remove": FIELDS}.get(view, ("",))
        value = str(random.randrange(10**6)) if view == "write" else ""
        return Call(view, random.choice(names), value, random.random() < 0.07)

    episodes = [in_turn(draw_call(view)) for view in ("write", "login") if random.random() < 0.5]
    for _ in range(random.randint(2, 5)):
        kind = random.choice(("single", "overlap") * 3 + ("lost", "double", "late", "pause", "end"))
        if kind == "single":
            episode = in_turn(draw_call())
        elif kind == "overlap":
            episode = _overlap(random, [draw_call() for _ in range(random.choice((2, 2, 3)))])
        elif kind == "lost":
            episode = _without_first_response(in_turn(draw_call()))
        elif kind == "double":
            click = draw_call(random.choice(("login", "login", "logout", "")))
            episode = _without_first_response(in_turn(click, click))
        elif kind == "late":
            calls = [draw_call() for _ in range(random.choice((2, 3)))]
            steps, delayed = in_turn(*calls).steps, random.randint(1, 3)
            episode = Episode(tuple(calls), steps[:delayed] + steps[4:] + steps[delayed:4])
        elif kind == "pause":
            episode = Episode(pause_seconds=random.choice(PAUSES_SECONDS))
        else:
            episode = Episode(ends_session=True)
        episodes.append(episode)
    with_forms = []
    for episode in episodes:
        # Sometimes the user submits a form that has been open for a while.
        if any(call.is_post for call in episode.calls) and random.random() < 0.9:
            with_forms.append(in_turn(Call("form")))
        with_forms.append(episode)
    return with_forms


def _without_first_response(episode: Episode) -> Episode:
    return Episode(episode.calls, tuple(s for s in episode.steps if s != (0, Step.ARRIVE)))


def _overlap(random: Random, calls: list[Call]) -> Episode:
    order = [index for index in range(len(calls)) for _ in range(4 - (random.random() < 0.1))]
    random.shuffle(order)
    remaining = [iter(Step) for _ in calls]
    return Episode(tuple(calls), tuple((index, next(remaining[index])) for index in order))
