"""Watches the file operations of a repair, and crashes the process between two of them."""

from contextlib import nullcontext

from kvorum.model.keyspace import SPACE_RECORDS
from kvorum.protocol.health.repair import ARCHIVE_FOLDER, ASIDE_FOLDER
from kvorum.protocol.inspection.status import summary_of
from kvorum.simulator.runtime.damage_repair import ENGINE, RESTART_US, SimulatedFiles
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.filesystem import LogFile

OLD_FOLDERS = (ASIDE_FOLDER, ARCHIVE_FOLDER)


class WatchedFiles(SimulatedFiles):
    """Takes the place of a machine's files. Create it while the machine's files are intact."""

    def __init__(self, machine, crashes=(), loses_power=False, has_room=True):
        """``crashes`` has the number of operations that succeed before each crash."""
        super().__init__(machine)
        self.crashes, self._loses_power, self.is_roomy = list(crashes), loses_power, has_room
        self._crashed = None  # The repair of the process that has crashed last.
        self.set_aside_at = -1
        self._old_keys = set()
        self._engines = {}  # The keys of each engine that was set aside, by its subfolder.
        self.deleted_early = set()  # The keys that the node lacked when it deleted their old files.
        self.has_deleted_archive = False
        machine.repair.files = machine.repair.current._files = self

    def step(self):
        """Count an operation. A process that has crashed carries out no further one."""
        machine = self._machine
        if self.crashes and self._crashed is not machine.repair.current:
            self.crashes[0] -= 1
            if self.crashes[0] < 0:
                del self.crashes[0]
                self._crashed = machine.repair.current
                machine.world.schedule.after(
                    0, machine.lose_power if self._loses_power else machine.kill
                )
                machine.world.schedule.after(RESTART_US, machine.start)
        if self._crashed is machine.repair.current:
            raise OSError("the process has crashed")

    def store(self):
        return nullcontext(_WatchedFolder(self._machine.disk, self.step))

    def move(self, folder, name, subfolder):
        self.step()
        if folder == ENGINE:
            self.set_aside_at = self._machine.world.schedule.now
            self._engines.setdefault(subfolder, set()).update(self._machine.rows)
            if not subfolder.startswith(ARCHIVE_FOLDER):
                self._old_keys |= {key for key in self._machine.rows if key[:1] == SPACE_RECORDS}
        super().move(folder, name, subfolder)

    def sync(self, folder, subfolder):
        self.step()
        super().sync(folder, subfolder)

    def has_room(self, folders):
        return self.is_roomy

    def archive(self, folder):
        self.step()
        super().archive(folder)
        if folder == ENGINE:
            self._old_keys = set()

    def are_reported(self):
        """Return whether the node's status mentions old files, as far as the node runs."""
        process = self._machine.process
        damage = summary_of(process.node).damage if process else []
        return not process or any(one.kept_folders or one.stage != "done" for one in damage)

    def keeps(self, key):
        """Return whether a key's record is in old files that are still on the machine's disk."""
        disk = self._machine.disk
        for subfolder, keys in self._engines.items():
            name = subfolder.partition("/")[2]
            files = [one for parent in OLD_FOLDERS for one in disk.names_in(f"{parent}/{name}")]
            if files and (key in keys or any(key[1:] in disk.read(one) for one in files)):
                return True
        return False

    def delete(self, folder, subfolder):
        self.step()
        if subfolder.startswith(ARCHIVE_FOLDER):
            self.has_deleted_archive |= bool(self._machine.disk.names_in(subfolder))
        elif folder == ENGINE:
            if self.is_roomy:
                self.deleted_early |= {
                    key for key in self._old_keys if not self._machine.stored(key)
                }
            self._old_keys = set()
        super().delete(folder, subfolder)


class _WatchedFolder(Disk):
    """The operations that reading and replacing a file need."""

    def __init__(self, disk, step):
        self._disk, self._step = disk, step

    def names(self):
        return self._disk.names()

    def read(self, name):
        return self._disk.read(name)

    def create(self, name):
        self._step()
        return _WatchedFile(self._disk.create(name), self._step)

    def remove(self, name):
        self._step()
        self._disk.remove(name)

    def rename(self, name, target):
        self._step()
        self._disk.rename(name, target)

    def sync_folder(self):
        self._step()
        self._disk.sync_folder()


class _WatchedFile(LogFile):
    def __init__(self, file, step):
        self._file, self._step = file, step

    def append(self, data):
        self._step()
        self._file.append(data)

    def sync(self):
        self._step()
        self._file.sync()

    def truncate(self, size):
        self._file.truncate(size)

    def size(self):
        return self._file.size()

    def close(self):
        self._file.close()
