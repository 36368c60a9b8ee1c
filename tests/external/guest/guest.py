"""A Debian machine with systemd and Docker, which QEMU emulates from the disks of ops/guest/build.sh.

It has no network device, and takes commands through ops/guest/agent.sh. Its disk is a copy, which is removed at the end.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from examples import FENCE
from stack import LOCAL, REPO, StackError, wait_until

HOME = LOCAL / "guest"
CACHE = HOME / "cache"
MEMORY_MB = 4096
LIMIT_S = 600
# Fixed addresses let QEMU reuse its translation of a program. On a busy host, the kernel would distrust the processor's
# clock and switch to an emulated device, which makes Docker several times slower. The rest saves work that no test needs.
SPEED_OPTIONS = "norandmaps tsc=reliable mitigations=off init_on_alloc=0 lsm=capability nowatchdog"
KERNEL_OPTIONS = f"root=/dev/vda rw console=ttyS0 quiet panic=-1 systemd.debug_shell=ttyS1 {SPEED_OPTIONS}"


def manual(page: str, heading: str, language: str) -> str:
    """Returns the code blocks of a section."""
    sections = re.split(r"^## (.*)\n", (REPO / "docs" / page).read_text(), flags=re.MULTILINE)
    section = dict(zip(sections[1::2], sections[2::2], strict=True))[heading]
    code = "".join(fence["text"] for fence in FENCE.finditer(section) if fence["language"] == language)
    assert code, f"{page} has no {language} block in the section '{heading}'"
    return code


def saved_disk(name: str, *inputs: Path) -> Path:
    """Returns the place in the cache for a disk that was made from the original one and these files."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in (CACHE / "disk.stamp", *inputs)))
    return CACHE / f"{name}.{digest.hexdigest()[:16]}.img"


def copy_disk(source: Path, target: Path) -> None:
    subprocess.run(["cp", "--sparse=always", source, target], check=True)


class Guest:
    def __init__(self, name: str, disk: Path = CACHE / "disk.img"):
        self.dir, self.original = HOME / name, disk
        self.disk = self.dir / "disk.img"
        self.qemu: subprocess.Popen | None = None

    def __enter__(self) -> Guest:
        shutil.rmtree(self.dir, ignore_errors=True)
        self.dir.mkdir(mode=0o700)
        copy_disk(self.original, self.disk)
        try:
            self.boot()
        except BaseException:
            self.cut_power()
            raise
        return self

    def __exit__(self, *_) -> None:
        try:
            logs = self.attempt("journalctl --no-pager --output=short-precise; tail -n 2000 /var/log/postgresql/*.log", 60)
            (self.dir / "journal.log").write_text(logs.stdout)
        finally:
            self.cut_power()
            self.disk.unlink()

    def boot(self) -> None:
        self.port, other_end = socket.socketpair()
        self.unread = b""
        command = [
            "qemu-system-x86_64", "-accel", "tcg,tb-size=1024", "-cpu", "Nehalem", "-smp", "1", "-m", str(MEMORY_MB),
            "-nodefaults", "-nic", "none", "-display", "none", "-no-reboot", "-device", "virtio-rng-pci",
            "-kernel", CACHE / "system/kernel", "-initrd", CACHE / "system/initrd", "-append", KERNEL_OPTIONS,
            # The host need not sync, because it keeps what the guest has written to its disk when QEMU is killed.
            "-drive", f"file={self.disk},format=raw,if=virtio,cache=unsafe",
            "-drive", f"file={HOME / 'share.img'},format=raw,if=virtio,readonly=on",
            "-chardev", "file,id=console,path=console.log,append=on", "-serial", "chardev:console", "-serial", "unix:shell,server=on,wait=off",
            "-device", "virtio-serial-pci", "-chardev", f"socket,id=agent,fd={other_end.fileno()}", "-device", "virtserialport,chardev=agent",
        ]  # fmt: skip
        self._log("boot")
        with other_end:
            self.qemu = subprocess.Popen(command, cwd=self.dir, stdin=subprocess.DEVNULL, pass_fds=[other_end.fileno()])
        assert self._receive(1, LIMIT_S) == ["ready"]
        self.run("systemctl is-system-running --wait || systemctl --failed")

    def reboot(self) -> None:
        """QEMU exits when the guest resets itself."""
        self._send("systemctl start --no-block --job-mode=replace-irreversibly reboot.target", LIMIT_S)
        assert self.qemu.wait(LIMIT_S) == 0
        self.port.close()
        self.boot()

    def cut_power(self) -> None:
        if self.qemu is not None:
            self.qemu.kill()
            self.qemu.wait()
            self.port.close()

    def save(self, target: Path) -> None:
        """Copies the disk of an idle guest to a result of `saved_disk()`, and removes the earlier ones of that name."""
        self.run("sync")
        self.qemu.send_signal(signal.SIGSTOP)
        try:
            copy_disk(self.disk, target.with_suffix(".new"))
        finally:
            self.qemu.send_signal(signal.SIGCONT)
        for earlier in CACHE.glob(f"{target.name.partition('.')[0]}.*.img"):
            earlier.unlink()
        target.with_suffix(".new").rename(target)

    def attempt(self, script: str, limit_s: int = LIMIT_S) -> subprocess.CompletedProcess:
        """Runs a script as root, in a shell that stops at the first error."""
        self._send(script, limit_s)
        status, stdout, stderr = self._receive(3, limit_s + 60)
        self._log(f"status {status}\n{stdout[-4000:]}\n{stderr[-4000:]}".strip())
        return subprocess.CompletedProcess(script, int(status), stdout, stderr)

    def run(self, script: str, limit_s: int = LIMIT_S) -> str:
        done = self.attempt(script, limit_s)
        assert done.returncode == 0, f"{script}\nended with status {done.returncode}:\n{done.stdout[-2000:]}\n{done.stderr[-2000:]}"
        return done.stdout

    def wait_until(self, what: str, condition: Callable[[], object], timeout_s: float = 180, pause_s: float = 2) -> None:
        """Asks less often than `wait_until`, because each question takes processor time from what it waits for."""

        def is_met() -> object:
            time.sleep(pause_s)
            return condition()

        wait_until(what, is_met, timeout_s)

    def _send(self, script: str, limit_s: int) -> None:
        self._log(f"$ {script}")
        self.port.sendall(f"{limit_s}\0{script}\0".encode())

    def _receive(self, count: int, limit_s: int) -> list[str]:
        self.port.settimeout(limit_s)
        while self.unread.count(b"\0") < count:
            try:
                received = self.port.recv(1 << 16)
            except TimeoutError:
                received = b""
            if not received:
                # A late reply would be taken for that of the next request.
                self.qemu.kill()
                raise StackError(f"the guest has stopped answering; see the logs in {self.dir}")
            self.unread += received
        *fields, self.unread = self.unread.split(b"\0", count)
        return [field.decode(errors="replace") for field in fields]

    def _log(self, text: str) -> None:
        with (self.dir / "commands.log").open("a") as log:
            print(time.strftime("%T"), text, file=log)
