"""Makes calls to a simulated cluster at the same virtual time, each in its own thread."""

from collections.abc import Callable, Sequence
from threading import Thread
from typing import TypeVar

Result = TypeVar("Result")


def call_together(functions: Sequence[Callable[[], Result]]) -> list[Result]:
    """Return the results in the order of the functions, or raise the first exception."""
    results: dict[int, Result] = {}
    errors: list[Exception] = []

    def call(index: int) -> None:
        try:
            results[index] = functions[index]()
        except Exception as error:
            errors.append(error)

    threads = [Thread(target=call, args=[index]) for index in range(len(functions))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return [results[index] for index in range(len(functions))]
