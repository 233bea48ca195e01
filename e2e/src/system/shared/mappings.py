"""Stores to shared mappings that the kernel has not written yet. Usage: CASE FILE SAME_FILE_ON_ANOTHER_MOUNT."""

import ctypes
import mmap
import os
import sys


def store_past_the_end(fd, other):
    os.write(fd, b"a" * 100)
    mapping = mmap.mmap(fd, 100)
    ctypes.memset(ctypes.addressof(ctypes.c_char.from_buffer(mapping)) + 200, ord("B"), 50)
    os.pwrite(fd, b"z", 4999)
    expected = b"a" * 100 + bytes(4899) + b"z"
    assert mapping[:] == expected[:100]
    os.fsync(fd)
    assert os.pread(fd, 5000, 0) == expected, "the store shows on its own mount"
    with open(other, "rb") as file:
        assert file.read() == expected, "the store shows on the other mount"


def set_time_while_mapped(fd, other):
    time = 10**18
    os.ftruncate(fd, 300_000)
    with mmap.mmap(fd, 0) as mapping:
        mapping[:200_000] = b"q" * 200_000
        os.utime(fd, ns=(time, time))
    os.close(fd)
    assert os.stat(other).st_mtime_ns == time, "the modification time has moved"
    with open(other, "rb") as file:
        assert file.read() == b"q" * 200_000 + bytes(100_000)


case, path, other = sys.argv[1:]
globals()[case](os.open(path, os.O_RDWR | os.O_CREAT), other)
