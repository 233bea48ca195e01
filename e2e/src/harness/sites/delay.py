"""Delays the packets that are routed to the TUN device wan0, and sends them out of eth0. Not every kernel has netem."""

import collections
import fcntl
import os
import select
import socket
import struct
import sys
import time

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000

peer, delay = sys.argv[1], float(sys.argv[2])
tun = open("/dev/net/tun", "r+b", buffering=0)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"wan0", IFF_TUN | IFF_NO_PI))
os.set_blocking(tun.fileno(), False)
out = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
out.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
print("ready", flush=True)

in_flight = collections.deque()
while True:
    if in_flight:
        time.sleep(0.001)
    else:
        select.select([tun], [], [])
    now = time.monotonic()
    while packet := tun.read(2048):
        if packet[0] >> 4 == 4:
            in_flight.append((now + delay, packet))
    while in_flight and in_flight[0][0] <= now:
        out.sendto(in_flight.popleft()[1], (peer, 0))
