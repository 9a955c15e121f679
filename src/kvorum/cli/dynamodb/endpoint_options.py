"""The options that name the source and the target endpoint."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from threading import Event
from typing import TYPE_CHECKING, Annotated, Literal, NamedTuple

from kvorum.cli.framework.output import out
from kvorum.cli.framework.parser import UsageError
from kvorum.errors import SettingsInvalid

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint


class Endpoints(NamedTuple):
    """Where the tables are, and how much of their capacity a command may use."""

    source: Annotated[str, "--source URL", "The endpoint of the original table."]
    target: Annotated[str, "--target URL", "The endpoint of the copy."]
    source_profile: Annotated[
        str,
        "--source-profile NAME",
        "The AWS profile with the credentials, the region and any ca_bundle for --source.",
    ] = ""
    target_profile: Annotated[str, "--target-profile NAME", "The AWS profile for --target."] = ""
    machine_credentials: Annotated[
        Literal["source", "target"] | None,
        "--machine-credentials",
        "The side that needs no profile, because it uses the credentials in the environment, or "
        "the role of this instance or container.",
    ] = None
    share: Annotated[
        int,
        "--share PERCENT",
        "How much of a live table's capacity to use. For an on-demand table, the capacity is its "
        "warm throughput, or its maximum if that is lower.",
        {"min": 1, "max": 100},
    ] = 25


@contextmanager
def connected(options: Endpoints, stop: Event) -> Iterator[tuple["Endpoint", "Endpoint"]]:
    """Yield the source and the target. Setting ``stop`` ends their retries and pauses."""
    if find_spec("boto3") is None:
        raise SettingsInvalid(
            "this command needs the package boto3. Install kvorum with the extra [compare], or "
            "run: pip install boto3"
        )
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

    for side, profile in (("source", options.source_profile), ("target", options.target_profile)):
        if bool(profile) == (options.machine_credentials == side):
            raise UsageError(f"give either --{side}-profile NAME or --machine-credentials {side}")
    with (
        closing(Endpoint("--source", options.source, options.source_profile, stop, out)) as source,
        closing(Endpoint("--target", options.target, options.target_profile, stop, out)) as target,
    ):
        yield source, target
