"""Closes a locked file on one mount while another program's write-back waits there, and takes the lock on the other mount."""

import fcntl
import mmap
import os
import signal
import sys
import time

index, mine, theirs = sys.argv[1:]
mapped = mmap.mmap(os.open(index, os.O_RDWR), 0)
mapped.read()

# The test now sets a limit under which the write-back takes minutes.
print("ready", flush=True)
sys.stdin.readline()
dirtied, tell = os.pipe()
if os.fork() == 0:
    for at in range(0, len(mapped), 8192):
        mapped[at] ^= 1
    os.write(tell, b".")
    mapped.flush()
    os._exit(0)

mine, theirs = open(mine, "w"), open(theirs)
fcntl.flock(mine, fcntl.LOCK_EX)
os.read(dirtied, 1)
time.sleep(1)
mine.close()
signal.signal(signal.SIGALRM, lambda *_: print("still waiting", flush=True))
signal.alarm(60)
fcntl.flock(theirs, fcntl.LOCK_EX)
signal.alarm(0)
print("locked", flush=True)
sys.exit(os.wait()[1] != 0)
