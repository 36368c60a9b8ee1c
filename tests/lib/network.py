"""Private network namespaces, joined by a bridge that can drop packets or by a line that delays them. This needs root.

The namespaces have no route to the machine's own network, and they disappear with their last process.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import queue
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from gate import Gate

CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
SUBNET = "192.0.2.0/24"
# From linux/if_tun.h. With the offloads, one read carries many TCP segments, which saves most of the CPU time.
TUNSETIFF, TUNSETOFFLOAD, IFF_TUN_NO_PI_VNET_HDR, TUN_F_CSUM_TSO4 = 0x400454CA, 0x400454D0, 0x5001, 0x03


def _checked(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _current() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextmanager
def inside(namespace: int | None) -> Iterator[None]:
    """Moves this thread, and the processes that it starts, into a namespace, or into a new one."""
    before = _current()
    try:
        _checked(LIBC.unshare(CLONE_NEWNET) if namespace is None else LIBC.setns(namespace, CLONE_NEWNET))
        try:
            yield
        finally:
            _checked(LIBC.setns(before, CLONE_NEWNET))
    finally:
        os.close(before)


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


class Relay(Gate):
    """Listens on a port in the namespace that opens it, and forwards to the same port in the namespace that created it."""

    def __init__(self, port: int, address: str = "127.0.0.1"):
        super().__init__(port, port, address=address)
        self.home = _current()

    def _accept(self, listener: socket.socket) -> None:
        with inside(self.home):
            super()._accept(listener)


def far_away(port: int, round_trip_s: float) -> str:
    """Returns a second address for a loopback port, whose packets are delayed in both directions, so that TCP behaves as
    it does over a distance. The bandwidth is not limited. The caller must be in a private namespace."""

    def end(address: str) -> int:
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"line", IFF_TUN_NO_PI_VNET_HDR))
        fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM_TSO4)
        ip(f"address add {address}/24 dev line", "link set line txqueuelen 10000 up")
        # This is Linux's default, which the machine may have changed.
        ip(f"route replace {SUBNET} dev line congctl cubic")
        return device

    def receive(device: int, line: queue.SimpleQueue) -> None:
        while packet := os.read(device, 1 << 17):
            line.put((time.monotonic() + round_trip_s / 2, packet))

    def deliver(device: int, line: queue.SimpleQueue) -> None:
        for due, packet in iter(line.get, None):
            if (early := due - time.monotonic()) > 0:
                time.sleep(early)
            os.write(device, packet)

    near, relay = end("192.0.2.1"), Relay(port, "192.0.2.2")
    with inside(None):
        far = end(relay.address)
        relay.open()
    for source, target in ((near, far), (far, near)):
        line: queue.SimpleQueue = queue.SimpleQueue()
        threading.Thread(target=receive, args=(source, line), daemon=True).start()
        threading.Thread(target=deliver, args=(target, line), daemon=True).start()
    return f"{relay.address}:{port}"


class Network:
    """Each host also reaches the given loopback ports of the test, whether or not it is cut off."""

    def __init__(self, hosts: int, ports: list[int]):
        self.hosts: list[int] = []
        self.relays: list[Relay] = []
        with inside(None):
            self.switch = _current()
            ip("link add switch type bridge", "link set switch up")
        for host in range(hosts):
            relays = [Relay(port) for port in ports]
            with inside(None):
                self.hosts.append(_current())
                ip(f"link add wire type veth peer name port{host} netns /proc/{os.getpid()}/fd/{self.switch}",
                   f"address add {self.address(host)}/24 dev wire", "link set wire up", "link set lo up")  # fmt: skip
                for relay in relays:
                    relay.open()
            self.relays += relays
            self.connect(host)

    @staticmethod
    def address(host: int) -> str:
        return f"192.0.2.{host + 1}"

    def connect(self, host: int) -> None:
        with inside(self.switch):
            ip(f"link set port{host} master switch up")

    def cut_off(self, host: int) -> None:
        """Drops the host's packets without closing any connection."""
        with inside(self.switch):
            ip(f"link set port{host} nomaster")

    def close(self) -> None:
        for relay in self.relays:
            relay.close()
        for namespace in [self.switch, *self.hosts, *(relay.home for relay in self.relays)]:
            os.close(namespace)
