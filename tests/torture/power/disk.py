"""A file system on a loop device, whose power can be cut."""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
from pathlib import Path

from stack import service_account, wait_until

LOOP_MAJOR = 7
# EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH stops all writes to the device, and flushes neither data nor the journal.
SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)


class Disk:
    def __init__(self, mount_point: Path) -> None:
        self.path, self.image = mount_point, mount_point.with_suffix(".img")
        self.canary = mount_point / "canary"

    def __enter__(self) -> Disk:
        self.path.mkdir(parents=True, exist_ok=True)
        subprocess.run(["mkfs.ext4", "-q", self.image, "8G"], check=True, capture_output=True)
        self.mount()
        if account := service_account():
            os.chown(self.path, account.pw_uid, account.pw_gid)
        os.sync()
        return self

    def __exit__(self, *_: object) -> None:
        subprocess.run(["umount", "--lazy", self.path], capture_output=True)

    def mount(self) -> None:
        # With these options, the kernel does not make up for a missing sync.
        subprocess.run(["mount", "-o", "loop,commit=600,noauto_da_alloc", self.image, self.path], check=True)

    def cut(self) -> None:
        """The processes that use the disk must have been stopped, so that none sees it fail."""
        self.canary.write_text("not synced")
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            # On a directory that is not a mount point, this would shut down the machine's own file system.
            assert self.path.is_mount() and os.major(os.fstat(descriptor).st_dev) == LOOP_MAJOR
            fcntl.ioctl(descriptor, SHUTDOWN, WITHOUT_FLUSH)
        finally:
            os.close(descriptor)

    def restart(self) -> bool:
        """Mounts what has reached the device. Returns whether the cut has lost the unsynced canary, as it should."""
        wait_until("the disk to be free", lambda: subprocess.run(["umount", self.path], capture_output=True).returncode == 0)
        self.mount()
        is_lost = not self.canary.exists() or self.canary.read_text() != "not synced"
        self.canary.unlink(missing_ok=True)
        return is_lost
