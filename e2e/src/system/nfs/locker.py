"""Locks and writes one file. Reads a command from each line, and prints "ok" or the name of the errno."""

import errno
import fcntl
import os
import sys

path = sys.argv[1]
cached = os.open(path, os.O_RDWR)
direct = os.open(path, os.O_RDWR | os.O_DIRECT)


def lock():
    fcntl.lockf(cached, fcntl.LOCK_EX | fcntl.LOCK_NB)


def unlock():
    fcntl.lockf(cached, fcntl.LOCK_UN)


def write():
    os.pwrite(direct, b"nfs", 0)


def increment():
    """Relies on the lock to keep the page cache coherent."""
    lock()
    count = int.from_bytes(os.pread(cached, 8, 0), "big")
    os.pwrite(cached, (count + 1).to_bytes(8, "big"), 0)
    unlock()


COMMANDS = {command.__name__: command for command in (lock, unlock, write, increment)}

for line in sys.stdin:
    try:
        COMMANDS[line.strip()]()
        print("ok", flush=True)
    except OSError as error:
        print(errno.errorcode[error.errno], flush=True)
