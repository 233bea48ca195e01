"""Stands in for /proc/sys/vm/drop_caches, but only for some mounts: drop_caches.py FILE MOUNT...

A lease blocks each writer of FILE until the mounts are remounted, which drops their unused dentries, inodes and pages.
"""

import fcntl
import os
import signal
import subprocess
import sys
import time

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
file = os.open(sys.argv[1], os.O_RDONLY)
while True:
    try:
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        # The last writer still has the file open.
        time.sleep(0.002)
        continue
    signal.sigwait([signal.SIGIO])
    for mount in sys.argv[2:]:
        # It fails if nothing is mounted there.
        subprocess.run(["mount", "--internal-only", "-o", "remount", mount], capture_output=True, check=False)
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
