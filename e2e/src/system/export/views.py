"""Queries the export in the current directory.

query SQL             prints the rows
compare VOLUME MOUNT  checks each view against what find(1) reports
"""

import collections
import subprocess
import sys

import duckdb

TYPES = {b"f": "file", b"d": "directory", b"l": "symlink", b"p": "fifo", b"c": "character device"}
DAY = 86_400_000_000
Entry = collections.namedtuple("Entry", "path_bytes path type mode inode uid gid links size used atime mtime ctime")

database = duckdb.connect(config={"autoinstall_known_extensions": False})
database.execute("SET enable_progress_bar = false")
with open("views.sql") as views:
    database.execute(views.read())


def microseconds(time):
    seconds, fraction = time.split(b".")
    return int(seconds) * 1_000_000 + int(fraction[:6])


def find(mount):
    output = subprocess.check_output(["find", mount, "-printf", r"%y %m %i %U %G %n %s %b %A@ %T@ %C@ /%P\0"])
    for line in output.split(b"\0")[:-1]:
        kind, mode, *numbers, blocks, atime, mtime, ctime, path = line.split(b" ", 11)
        # find itself changes the access times of directories.
        times = microseconds(atime) if kind == b"f" else 0, microseconds(mtime), microseconds(ctime)
        text = path.decode(errors="replace")
        yield Entry(path, text, TYPES[kind], int(mode, 8), *map(int, numbers), 512 * int(blocks), *times)


def compare(volume, mount):
    def check(view, columns, expected):
        rows = database.execute(f"SELECT {columns} FROM {view} WHERE volume = ?", [volume]).fetchall()
        if not rows or sorted(rows) != sorted(expected):
            extra, missing = set(rows) - set(expected), set(expected) - set(rows)
            sys.exit(f"{view}: {len(rows)} rows for {len(expected)}; extra {[*extra][:5]}; missing {[*missing][:5]}")
        print(f"{volume}: {len(rows)} rows of {view} equal find")

    entries = list(find(mount))
    times = "if(type = 'file', epoch_us(atime), 0), epoch_us(mtime), epoch_us(ctime)"
    check("paths", f"path_bytes, path, type, mode, inode, uid, gid, links, size, used_bytes, {times}", entries)

    (now,) = database.execute("SELECT epoch_us(as_of) FROM volumes").fetchone()
    owners, directories, cold = collections.defaultdict(dict), collections.defaultdict(dict), {}
    for entry in sorted(entries, key=lambda entry: entry.path):
        owners[entry.uid][entry.inode] = entry.used
        parts = entry.path_bytes.split(b"/")
        for depth in range(1, len(parts) + (entry.type == "directory")):
            directories[b"/".join(parts[:depth]) or b"/"][entry.inode] = entry.used
        idle = (now - max(entry.atime, entry.mtime)) // DAY
        if entry.type == "file" and idle >= 30:
            cold.setdefault(entry.inode, (entry.path, entry.used, idle))

    def sums(groups):
        return [(key, sum(inodes.values()), len(inodes)) for key, inodes in groups.items()]

    check("usage_by_owner", "uid, used_bytes, inodes", sums(owners))
    largest = [(path.decode(errors="replace"), *totals) for path, *totals in sums(directories)]
    check("largest_directories", "path, used_bytes, inodes", largest)
    check("cold_data", "path, used_bytes, idle_days", list(cold.values()))


def query(sql):
    for row in database.execute(sql).fetchall():
        print(*row)


{"compare": compare, "query": query}[sys.argv[1]](*sys.argv[2:])
