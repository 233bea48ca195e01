"""Publishes numbered files until /run/stop exists, with calls that fail if the server runs them twice."""
import os
import sys

repeats, exactly_once = int(sys.argv[1]), sys.argv[2] == "true"


def change(call, *paths):
    try:
        call(*paths)
    except (FileExistsError, FileNotFoundError):
        if exactly_once:
            raise


os.mkdir("/mnt/written")
os.chdir("/mnt/written")
count = 0
# The log stays open through all restarts.
with open("log", "ab", buffering=0) as log:
    print("started")
    while not os.path.exists("/run/stop"):
        name = b"%07d" % count
        staging = f"staging-{count}"
        change(os.mkdir, staging)
        with open(f"{staging}/new", "xb") as file:
            file.write(name * repeats)
        change(os.link, f"{staging}/new", f"{staging}/linked")
        change(os.rename, f"{staging}/linked", name)
        change(os.unlink, f"{staging}/new")
        change(os.rmdir, staging)
        log.write(name)
        os.fsync(log.fileno())
        count += 1
print(count)
