"""Delays the link of one network namespace, on kernels without netem: a process holds each frame back for a moment."""

from __future__ import annotations

import fcntl
import multiprocessing
import os
import select
import struct
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from chaos.network import HUB, Network
from chaos.shell import run_all

#: Frames as large as those that a network card's offloading makes. With 1500 bytes the delay would be the bottleneck.
_MTU = 65_000
_TUNSETIFF, _IFF_TAP, _IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def _open_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP | _IFF_NO_PI))
    return tap


def _pass_frames(near: int, far: int, delay_s: float) -> None:
    held: deque[tuple[float, int, bytes]] = deque()  # when each frame is due, and where it goes
    while True:
        wait_s = max(0.0, held[0][0] - time.monotonic()) if held else None
        for tap in select.select([near, far], [], [], wait_s)[0]:
            held.append((time.monotonic() + delay_s, far if tap == near else near, os.read(tap, 2**16)))
        while held and held[0][0] <= time.monotonic():
            os.write(*held.popleft()[1:])


@contextmanager
def delayed_link(network: Network, name: str, round_trip_s: float) -> Iterator[int]:
    """Delays all traffic of one machine, and yields the id of the process that does so. Call it in the hub."""
    taps = _open_tap("near"), _open_tap("far")
    commands = [
        "link add br1 up type bridge",
        f"link set dev {name} master br1",
        "link set dev near master br1 up",
        "link set dev far master br0 up",
        *(f"link set dev {device} mtu {_MTU}" for device in ("near", "far", *network.names)),
    ]
    run_all(commands, network.namespace(HUB))
    for each in network.names:
        run_all([f"link set dev eth0 mtu {_MTU}"], network.namespace(each))
    process = multiprocessing.get_context("fork").Process(target=_pass_frames, args=(*taps, round_trip_s / 2))
    process.start()
    try:
        yield process.pid
    finally:
        process.kill()
        process.join()
        for tap in taps:
            os.close(tap)
