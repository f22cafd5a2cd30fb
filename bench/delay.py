"""A long cable: two TAP devices, of which each gives out what the other took in some time before.

For `bench.namespaces`. netem of `tc` would do the same, but the kernels of many virtual machines lack it.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

ENDS = "tap0", "tap1"
_SET_INTERFACE, _SET_OFFLOAD = 0x400454CA, 0x400454D0  # as in linux/if_tun.h, and so are:
_TAP_WITH_VNET_HEADER = 0x0002 | 0x1000 | 0x4000
_CHECKSUM_AND_TSO = 0x01 | 0x02  # TCP passes in packets of 64 KiB, or this process would be the limit
_PACKET_BYTES_MAX = 66 << 10


def _tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _SET_INTERFACE, struct.pack("16sH22x", name.encode(), _TAP_WITH_VNET_HEADER))
    fcntl.ioctl(tap, _SET_OFFLOAD, _CHECKSUM_AND_TSO)
    return tap


def carry(one_way_s: float) -> None:
    """Prints a line when the devices are there. They go when the standard input ends."""
    one, other = map(_tap, ENDS)
    across, ended = {one: other, other: one}, sys.stdin.fileno()
    packets: deque[tuple[float, int, bytes]] = deque()  # when and where each is due
    print(flush=True)
    while True:
        left_s = max(0.0, packets[0][0] - time.monotonic()) if packets else None
        readable, _, _ = select.select([one, other, ended], [], [], left_s)
        if ended in readable:
            return
        for tap in readable:
            with contextlib.suppress(BlockingIOError):
                while packet := os.read(tap, _PACKET_BYTES_MAX):
                    packets.append((time.monotonic() + one_way_s, across[tap], packet))
        while packets and packets[0][0] <= time.monotonic():
            _, tap, packet = packets.popleft()
            with contextlib.suppress(OSError):  # that end is not up yet
                os.write(tap, packet)


if __name__ == "__main__":
    carry(float(sys.argv[1]))
