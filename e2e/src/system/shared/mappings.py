"""Stores to shared mappings that the kernel has not written yet. Usage: CASE FILE SAME_FILE_ON_ANOTHER_MOUNT."""

import ctypes
import mmap
import os
import resource
import sys
import time

DATASET = 2 << 20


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
    mtime = 10**18
    os.ftruncate(fd, 300_000)
    with mmap.mmap(fd, 0) as mapping:
        mapping[:200_000] = b"q" * 200_000
        os.utime(fd, ns=(mtime, mtime))
    os.close(fd)
    assert os.stat(other).st_mtime_ns == mtime, "the modification time has moved"
    with open(other, "rb") as file:
        assert file.read() == b"q" * 200_000 + bytes(100_000)


def share(fd, other):
    """Maps a file of zeros on both mounts, and reads it in turn until that needs no fills."""
    os.ftruncate(fd, DATASET)
    mappings = [mmap.mmap(fd, 0), mmap.mmap(os.open(other, os.O_RDWR), 0)]
    deadline, faults = time.monotonic() + 120, None
    while faults != (faults := resource.getrusage(resource.RUSAGE_SELF).ru_majflt):
        assert time.monotonic() < deadline, "the pages still move between the mounts"
        for mapping in mappings:
            assert mapping[:] == bytes(DATASET)
    return mappings


def share_then_store(fd, other):
    first, second = share(fd, other)
    first[0::2], second[1::2] = b"a" * (DATASET // 2), b"b" * (DATASET // 2)
    first.flush()
    second.flush()
    assert first[:] == second[:] == os.pread(fd, DATASET, 0) == b"ab" * (DATASET // 2)
    first[0] = 7
    assert second[0] == 7, "a later store needs no msync"


def share_then_write(fd, other):
    first, second = share(fd, other)
    first[0], second[1], second[-1] = 1, 2, 4
    os.pwrite(fd, b"\3", 2)
    second.flush()
    assert first[:] == second[:] == b"\1\2\3" + bytes(DATASET - 4) + b"\4"


case, path, other = sys.argv[1:]
globals()[case](os.open(path, os.O_RDWR | os.O_CREAT), other)
