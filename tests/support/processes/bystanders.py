"""The clients that runbooks tend to forget: a backup service, a trigger and a scheduled job.

They have their own settings, as on machines of their own. A test changes those only in the step
that tells the operator to, and then checks that all three still work.
"""

import re
import shlex
from itertools import count
from typing import Final

import kvorum
from tests.support.processes.runbooks import EU, TIMEOUT_SECONDS, Site, restorable_time
from tests.support.waiting import wait_until

BACKUP, TRIGGER = "backup-service", "trigger"
USER: Final = "jobs"
RIGHTS: Final = "--write jobs --write kvorum.leases --write kvorum.dead-letters"
BACKUP_FILE: Final = "/etc/kvorum/backup-machine.pem"


class Bystanders:
    def __init__(self, site: Site, address: str = EU, has_backup: bool = True) -> None:
        """Start the clients. Without ``has_backup``, the test runs its own backup service."""
        self._site = site
        self._has_backup = has_backup
        self._numbers = count()
        with site.connect(address) as client:
            client.create_table("jobs", resolution="atomic")
        self.url = ""  # The connection URL of the trigger and the job, or else plain addresses.
        self.configure()

    def configure(self, anew: bool = False) -> None:
        """Restart the clients with the shell's addresses, and with TLS if the shell uses it."""
        site = self._site
        nodes = site.run("echo $KVORUM_NODES").strip()
        if not site.run("echo $KVORUM_SECURE").strip():
            self.url = nodes
        elif "@" in self.url:
            self.url = re.sub("@.*/", f"@{nodes}/", self.url)
        else:
            self.url = site.run(f"kvorum user add {USER} {RIGHTS}").split()[-1]
        self.restart_backup()
        self.restart_trigger(anew)

    def replace_key(self) -> None:
        self.url = self._site.run(f"kvorum user key {USER} --new").split()[-1]
        self.restart_trigger()

    def restart_backup(self) -> None:
        """Restart the service with a copy of the shell's cluster file."""
        if self._has_backup:
            self._stop(BACKUP)
            file = BACKUP_FILE if "@" in self.url else ""
            if file:
                self._site.run(f"cp -p $KVORUM_SECURE {file}")
            command = f"env KVORUM_SECURE={file} kvorum backup /backup-service --continuous"
            self._site.start_program(BACKUP, command)

    def restart_trigger(self, anew: bool = False) -> None:
        self._stop(TRIGGER)
        variables = f"KVORUM_SECURE= KVORUM_NODES={shlex.quote(self.url)} PYTHONUNBUFFERED=1"
        options = f"--table jobs --call builtins:print --values text{' --anew' * anew}"
        self._site.start_program(TRIGGER, f"env {variables} kvorum trigger mail {options}")

    def stop(self) -> None:
        self._stop(BACKUP)
        self._stop(TRIGGER)

    def _stop(self, name: str) -> None:
        if (process := self._site.nodes.get(name)) is not None:
            process.terminate()
            process.wait()

    def run_job(self) -> str:
        """Connect, write a new key and disconnect. Returns the key."""
        key = f"job {next(self._numbers)}."
        with kvorum.connect(self.url, secure="", timeout_seconds=60) as client:
            client.table("jobs").set(key, b"done")
        return key

    def check(self, address: str = EU) -> None:
        """Check that the job can write, the trigger sees the write, and the backup goes on."""
        site, key = self._site, self.run_job()

        def is_delivered() -> bool:
            self._check_running()
            return key in site.log(TRIGGER).read_text()

        wait_until(is_delivered, "the trigger delivers nothing", TIMEOUT_SECONDS)
        if self._has_backup:
            restorable_time(site, address)
        self._check_running()

    def _check_running(self) -> None:
        for name in (BACKUP, TRIGGER) if self._has_backup else (TRIGGER,):
            assert self._site.nodes[name].poll() is None, f"the {name} has exited"
