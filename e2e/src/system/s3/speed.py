"""Compares the S3 gateway with a shared mount, and with versitygw over that mount. It prints Markdown."""

import os
import random
import statistics
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

from client import ENDPOINTS, MIB, SEED, Client, expect, mount

ROUNDS = 5
# More than the caches of a mount's engine or a gateway hold.
TOTAL_MIB = 512
BLOCK = random.Random(SEED).randbytes(MIB)
NAMES = 100_000


def _drain(source, mib):
    buffer = bytearray(MIB)
    expect(sum(iter(lambda: source.readinto(buffer), 0)), mib * MIB)


class _Mount:
    def write(self, name, mib):
        with (mount() / name).open("wb", buffering=0) as file:
            file.writelines([BLOCK] * mib)
            os.fsync(file.fileno())

    def read(self, name, mib):
        with (mount() / name).open("rb", buffering=0) as file:
            _drain(file, mib)


class _Server:
    def __init__(self, bucket, *client):
        self.bucket, self.client = bucket, client

    def write(self, name, mib):
        Client(*self.client)("PUT", f"{self.bucket}/{name}", [BLOCK] * mib, headers={"content-length": mib * MIB}).ok()

    def read(self, name, mib):
        s3 = Client(*self.client)
        target, headers = s3.sign("GET", f"{self.bucket}/{name}")
        s3.connection.request("GET", target, None, headers)
        _drain(s3.connection.getresponse(), mib)


def _rate(transfer, names):
    began = time.monotonic()
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: transfer(name, TOTAL_MIB // len(names)), names))
    return TOTAL_MIB * MIB / 1e6 / (time.monotonic() - began)


def _evict(name):
    with (mount() / name).open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def streaming():
    subjects = [_Server("data", "root", ENDPOINTS[0]), _Mount(), _Server(*os.environ["VERSITYGW"].split())]
    rates = defaultdict(lambda: [[] for _ in subjects])
    for streams in [1, 4] * ROUNDS:
        names = [f"stream-{number}" for number in range(streams)]
        for column, subject in enumerate(subjects):
            rates["write", streams][column].append(_rate(subject.write, names))
            for name in names:
                _evict(name)
            rates["read", streams][column].append(_rate(subject.read, names))
            for name in names:
                (mount() / name).unlink()
    print("| transfer | streams | gateway | mount | ratio | versitygw | ratio |\n" + "|---" * 7 + "|")
    for (transfer, streams), columns in rates.items():
        ours, *others = map(statistics.median, columns)
        print(f"| {transfer} | {streams} | {ours:.0f} |", *(f"{rate:.0f} | {ours / rate:.2f} |" for rate in others))


def listing():
    keys, attribute = sorted(f"many/object-{number}" for number in range(NAMES)), "trusted.holdfast.s3"
    Client()("PUT", f"data/{keys[0]}", b"").ok()
    # Each file gets a record as if it had been uploaded, since reading these is part of the work.
    record, top = os.getxattr(mount() / keys[0], attribute), mount()
    for key in keys[1:]:
        os.mknod(top / key)
        os.setxattr(top / key, attribute, record)
    for attempt, endpoint in [("first", ENDPOINTS[0]), ("repeated", ENDPOINTS[0]), ("other gateway's", ENDPOINTS[1])]:
        began = time.monotonic()
        expect(Client(endpoint=endpoint).keys("many/"), keys)
        print(f"{attempt} listing of {NAMES} names: {time.monotonic() - began:.1f} s")
