"""The entry point of the containers in ``deploy/helm``."""

import argparse
import json
import os
import sys

import structlog

from kvorum.errors import KvorumError
from kvorum.kubernetes.api import Api, ApiError
from kvorum.kubernetes.sizing import apply_replicas
from kvorum.server.logging_setup import configure_logs


def main() -> int:
    parser = argparse.ArgumentParser("python -m kvorum.kubernetes", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    node = commands.add_parser(
        "node", help="run this pod's node; other options go to kvorum serve", allow_abbrev=False
    )
    job = commands.add_parser("bootstrap", help="prepare an installation or upgrade of the chart")
    job.add_argument("name", help="the name of the StatefulSet")
    job.add_argument("--replicas", type=int, required=True)
    job.add_argument("--partitions", type=int, required=True)
    job.add_argument("--setting", action="append", default=[], help="a setting to validate")
    job.add_argument("--job", required=True, help="the name of this Job")
    job.add_argument("--engine", required=True)
    job.add_argument("--tls", required=True, choices=["required", "optional", "disabled"])
    job.add_argument("--autoscaled", action="store_true", help="keep the current size")
    job.add_argument("--helm-upgrade", action="store_true", help="Helm itself runs this Job")
    for command in (node, job):
        command.add_argument("--users", type=json.loads, default={}, help="their rights, as JSON")
    arguments, serve_options = parser.parse_known_args()
    for variable in ("POD_NAME", "POD_NAMESPACE", "KUBERNETES_SERVICE_HOST"):
        if variable not in os.environ:
            parser.error(f"{variable} is not set; run this program with the chart in deploy/helm")
    configure_logs(os.environ["POD_NAME"], as_json=True)
    try:
        api = Api(os.environ["POD_NAMESPACE"])
        if arguments.command == "node":
            from kvorum.kubernetes.supervisor import Supervisor

            return Supervisor(api, os.environ["POD_NAME"], serve_options, arguments.users).run()
        _run_job(api, parser.parse_args())  # Parsing again rejects unknown options.
    except (ApiError, KvorumError) as error:
        structlog.get_logger("kvorum").error("kubernetes", reason="Failed", message=str(error))
        return 1
    return 0


def _run_job(api: Api, values: argparse.Namespace) -> None:
    # Imported here because a node without TLS does not need the certificate library.
    from kvorum.kubernetes.bootstrap import bootstrap, check_settings, delete_earlier_jobs
    from kvorum.kubernetes.upgrade_guards import check_upgrade

    delete_earlier_jobs(api, values.name, values.job)
    check_upgrade(api, values.name, values.engine, values.tls)
    check_settings(values.setting)
    bootstrap(api, values.name, values.replicas, values.partitions, values.users)
    apply_replicas(
        api,
        values.name,
        values.replicas,
        is_autoscaled=values.autoscaled,
        by_helm=values.helm_upgrade,
    )


if __name__ == "__main__":
    sys.exit(main())
