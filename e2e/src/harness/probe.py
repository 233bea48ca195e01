"""Makes system calls for a test; see probe.rs.

A request is a line `CALL PAYLOAD_LENGTH ARGUMENT...` with tabs between the words, followed by the payload.
A reply is a line `ERRNO MICROSECONDS PAYLOAD_LENGTH`, followed by the payload.
"""

import fcntl, mmap, os, sys, time

FLAGS = {
    "ReadOnly": os.O_RDONLY,
    "ReadWrite": os.O_RDWR | os.O_CREAT,
    "Append": os.O_WRONLY | os.O_APPEND,
}
LOCKS = {"flock": fcntl.flock, "fcntl": fcntl.lockf}
LOCK_CALLS = {"lock": fcntl.LOCK_EX, "trylock": fcntl.LOCK_EX | fcntl.LOCK_NB, "unlock": fcntl.LOCK_UN}
PIECE = 128 << 10

files, mappings = {}, {}
sink = os.memfd_create("sink")


def read(file, offset, length):
    found = b""
    while len(found) < length:
        piece = os.pread(file, min(PIECE, length - len(found)), offset + len(found))
        if not piece:
            break
        found += piece
    return found


def send(file, offset, length):
    os.ftruncate(sink, 0)
    os.lseek(sink, 0, os.SEEK_SET)
    sent = 0
    while sent < length:
        count = os.sendfile(sink, file, offset + sent, length - sent)
        if not count:
            break
        sent += count
    return read(sink, 0, sent)


def increment(file, mapping, kind):
    lock = LOCKS[kind]
    lock(file, fcntl.LOCK_EX)
    value = int.from_bytes(mapping[:8], "little") + 1
    mapping[:8] = value.to_bytes(8, "little")
    lock(file, fcntl.LOCK_UN)
    return value


def call(payload, name, *arguments):
    if name == "open":
        handle, access, path = arguments
        files[handle] = os.open(path, FLAGS[access], 0o644)
        return None
    if name == "stat":
        return os.stat(arguments[0]).st_size
    if name == "list":
        return "\n".join(sorted(os.listdir(arguments[0]))).encode()
    if name == "cat":
        with open(arguments[0], "rb") as whole:
            return whole.read()
    handle, *arguments = arguments
    file = files[handle]
    if name == "increment":
        return increment(file, mappings[handle], arguments[0])
    if name in LOCK_CALLS:
        return LOCKS[arguments[0]](file, LOCK_CALLS[name])
    numbers = [int(argument) for argument in arguments]
    if name == "close":
        if handle in mappings:
            mappings.pop(handle).close()
        return os.close(files.pop(handle))
    if name == "map":
        is_writable = fcntl.fcntl(file, fcntl.F_GETFL) & os.O_RDWR
        protection = mmap.PROT_READ | (mmap.PROT_WRITE if is_writable else 0)
        mappings[handle] = mmap.mmap(file, numbers[0], mmap.MAP_SHARED, protection)
        return None
    if name == "load":
        return mappings[handle][numbers[0] : numbers[0] + numbers[1]]
    if name == "store":
        mappings[handle][numbers[0] : numbers[0] + len(payload)] = payload
        return None
    return {
        "read": lambda: read(file, *numbers),
        "sendfile": lambda: send(file, *numbers),
        "fstat": lambda: os.fstat(file).st_size,
        "write": lambda: os.pwrite(file, payload, *numbers),
        "append": lambda: os.write(file, payload),
        "truncate": lambda: os.ftruncate(file, *numbers),
        "fsync": lambda: os.fsync(file),
    }[name]()


for line in sys.stdin.buffer:
    name, length, *arguments = os.fsdecode(line[:-1]).split("\t")
    payload = sys.stdin.buffer.read(int(length))
    errno, result, began = 0, None, time.monotonic_ns()
    try:
        result = call(payload, name, *arguments)
    except OSError as error:
        errno = error.errno
    took = (time.monotonic_ns() - began) // 1000
    result = result.to_bytes(8, "little") if isinstance(result, int) else result or b""
    sys.stdout.buffer.write(b"%d %d %d\n" % (errno, took, len(result)) + result)
    sys.stdout.buffer.flush()
