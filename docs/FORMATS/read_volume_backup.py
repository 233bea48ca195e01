#!/usr/bin/python3
"""Reads Holdfast's volume backups without Holdfast, as volume-backup.md describes them.

usage: read_volume_backup.py DIR KEYFILE                  list the backups
       read_volume_backup.py DIR KEYFILE ID VOLUME        describe all files
       read_volume_backup.py DIR KEYFILE ID VOLUME PATH   write one file to standard output

DIR is a local copy of the bucket's prefix. It needs the packages cryptography and zstandard,
and holds each file in memory.
"""

import functools
import hashlib
import json
import os
import pathlib
import struct
import sys
from urllib.parse import quote

import zstandard
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

TYPES = [None, "file", "directory", "symlink", "fifo", "socket", "character-device", "block-device"]


def unseal(sealed, associated):
    key = HKDF(SHA256(), 32, sealed[8:24], b"holdfast recovery").derive(SECRET)
    return zstandard.decompress(AESGCM(key).decrypt(bytes(12), sealed[24:], associated.encode()))


def manifests(pattern):
    """The intact manifests whose names match, by backup ID."""
    found = {}
    for path in sorted(BUCKET.glob(f"backups/{pattern}")):
        number, _, digest = path.name.removesuffix(".copy").split("-")
        sealed, backup = path.read_bytes(), f"{path.parent.name}-{int(number)}"
        if hashlib.sha256(sealed).hexdigest() == digest:
            try:
                manifest = json.loads(unseal(sealed, backup))
            except InvalidTag:
                sys.exit(f"backup {backup} was written with another key")
            if manifest["format"] > 1:
                sys.exit(f"backup {backup} has a newer format")
            if found.setdefault(backup, manifest) != manifest:
                sys.exit(f"two backups have the ID {backup}; remove one from {BUCKET}")
    return found


@functools.lru_cache(maxsize=256)
def chunk(reference):
    number, random, kind, offset, length, _, digest = struct.unpack("<QQBIII32s", reference)
    for suffix in ["data"] if kind == 1 else ["index", "copy"]:
        path = BUCKET / "packs" / SERIES / f"{number:010}-{random:016x}.{suffix}"
        if path.exists():
            with path.open("rb") as pack:
                sealed = os.pread(pack.fileno(), length, offset)
            if hashlib.sha256(sealed).digest() == digest:
                return unseal(sealed, "chunk")
    sys.exit(f"{path} is missing or damaged")


def read_slice(value):
    start, length = struct.unpack("<II", value[61:])
    return chunk(value[:61])[start : start + length]


@functools.lru_cache(maxsize=256)
def node(reference):
    plain, at, items = chunk(reference), 1, []
    while at < len(plain):
        key_length, value_length = struct.unpack_from("<HI", plain, at)
        middle = at + 6 + key_length
        items.append((plain[at + 6 : middle], plain[middle : middle + value_length]))
        at = middle + value_length
    return plain[0], items


def scan(reference, prefix):
    """The entries whose keys begin with the prefix: the rest of each key, and the value."""
    level, items = node(reference)
    for key, value in items:
        if level > 0 and key >= prefix:
            yield from scan(value, prefix)
        elif key.startswith(prefix):
            yield key[len(prefix) :], value
        if key > prefix and not key.startswith(prefix):
            return


def entries(section, inode):
    return dict(scan(ROOT, struct.pack(">BQ", section, inode)))


def read_inode(inode):
    """Its type, mode, uid, gid, mtime, content and extended attributes."""
    own = entries(1, inode)
    kind, mode, uid, gid, size, _, mtime, _, _ = struct.unpack_from("<BIIIQqqqq", own[b"\0"])
    xattrs = {key[1:]: value for key, value in own.items() if key[0] == 2}
    content = bytearray(size if kind == 1 else own[b"\0"][53:])

    def write(offset, data):
        content.extend(bytes(max(0, offset - len(content))))
        content[offset : offset + len(data)] = data

    if b"\1" in own:
        write(0, read_slice(own[b"\1"]))
    for last, value in entries(3, inode).items():
        if value[0] == 1:
            data = read_slice(value[1:])
            write(int.from_bytes(last, "big") + 1 - len(data), data)
        elif value[0] == 3:
            sys.exit(f"the backup lacks a part of inode {inode}")
    for value in entries(4, inode).values():
        offset, time, is_unprivileged = struct.unpack_from("<QqB", value)
        write(offset, read_slice(value[17:]))
        mtime = max(mtime, time)
        if is_unprivileged:
            mode &= ~0o6000 if mode & 0o010 else ~0o4000
            xattrs.pop(b"security.capability", None)
    return TYPES[kind], mode, uid, gid, mtime, bytes(content), xattrs


def describe(path, inode):
    kind, mode, uid, gid, mtime, content, xattrs = read_inode(inode)
    words = [quote(path or b"/"), kind, f"{mode:04o}", f"{uid}:{gid}", mtime]
    if kind == "file":
        words += [len(content), hashlib.sha256(content).hexdigest()]
    elif content:
        words.append(quote(content) if kind == "symlink" else int.from_bytes(content, "little"))
    print(*words, *(f"{quote(name)}={value.hex()}" for name, value in xattrs.items()))
    for name, child in entries(2, inode).items():
        describe(path + b"/" + name, int.from_bytes(child, "little"))


def need(table, key, what):
    return table[key] if key in table else sys.exit(f"there is no such {what}")


if len(sys.argv) not in (3, 5, 6):
    sys.exit(__doc__)
BUCKET, SECRET = pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2]).read_bytes().strip()
if len(sys.argv) == 3:
    for backup, manifest in manifests("*/*").items():
        print(backup, manifest["time"], *(volume["name"] for volume in manifest["volumes"]))
    sys.exit()
SERIES, _, NUMBER = sys.argv[3].partition("-")
VOLUMES = need(manifests(f"{SERIES}/{NUMBER.zfill(10)}-*"), sys.argv[3], "backup")["volumes"]
ROOT = bytes.fromhex(need({volume["name"]: volume["root"] for volume in VOLUMES}, sys.argv[4], "volume"))
if len(sys.argv) == 5:
    describe(b"", 1)
else:
    inode = 1
    for name in filter(None, os.fsencode(sys.argv[5]).split(b"/")):
        inode = int.from_bytes(need(entries(2, inode), name, "path"), "little")
    kind, *_, content, _ = read_inode(inode)
    sys.stdout.buffer.write(content) if kind == "file" else sys.exit(f"it is a {kind}, not a file")
