"""The users of one site: work.py SITE SEED [shared].

Every version that they save has a unique word, `version-KIND-SITE-NUMBER`. A line of output says `saved WORD`, `removed WORD` or
`commit ID`. A program may fail because the other site has just removed a directory, or because its lock file has arrived. It has
then saved nothing.
"""

import itertools
import mailbox
import os
import random
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

SITE, SEED = sys.argv[1], sys.argv[2]
NUMBERS = itertools.count()
COMMITS = itertools.count()
LOCAL = "/var/lib/source"


def word(kind):
    return f"version-{kind}-{SITE}-{os.getpid()}x{next(NUMBERS)}."


def log(verb, text):
    os.write(1, f"{verb} {text}\n".encode())


def succeeds(*command):
    return subprocess.run(command, stdout=sys.stderr).returncode == 0


def write(path, text):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text + "\n")


def edit(path, kind, rng):
    """Adds a line with Vim, which saves in place or by a rename. So a version contains the words of all that its author saw."""
    line, in_place = word(kind), rng.choice(["yes", "no"])
    script = f"set writebackup backupskip= backupcopy={in_place} | $put ='{line}' | wq"
    subprocess.run(["vim.basic", "-u", "NONE", "-i", "NONE", "-N", "-n", "-es", "-c", script, path], check=True)
    log("saved", line)


def editors(rng):
    edit(f"texts/{SITE}-{rng.randrange(3)}", "text", rng)
    line = word("shared")
    with open("texts/journal", "a") as file:
        file.write(line + "\n")
    log("saved", line)
    if rng.randrange(8) == 0:
        succeeds("sh", "-c", f"rm -rf backups/{SITE}; cp -al texts backups/{SITE}")


def git(rng):
    tree = f"work-{SITE}"
    write(f"{tree}/{rng.randrange(4)}/{rng.randrange(4)}", word("git"))
    if succeeds("git", "-C", tree, "add", "-A") and succeeds("git", "-C", tree, "commit", "-qm", "Work"):
        head = subprocess.run(["git", "-C", tree, "rev-parse", "HEAD"], capture_output=True, text=True)
        if head.returncode == 0:
            log("commit", head.stdout.strip())
    if next(COMMITS) % 5 == 2 and succeeds("git", "-C", tree, "gc", "-q"):
        log("collected", SITE)


UPLOADS = []


def rsync(rng):
    """Keeps a mirror, and uploads into directories that both sites make and prune."""
    write(f"{LOCAL}/mirror/{rng.randrange(3)}/{rng.randrange(3)}", word("mirror"))
    if rng.randrange(4) == 0:
        shutil.rmtree(f"{LOCAL}/mirror/{rng.randrange(3)}", ignore_errors=True)
    subprocess.run(["rsync", "-ac", "--delete", f"{LOCAL}/mirror/", f"mirrors/{SITE}"], check=True)

    name = word("upload")
    path = f"{rng.randrange(3)}/{rng.randrange(2)}/{name}"
    shutil.rmtree(f"{LOCAL}/upload", ignore_errors=True)
    write(f"{LOCAL}/upload/{path}", name)
    if succeeds("rsync", "-a", f"{LOCAL}/upload/", "uploads"):
        log("saved", name)
        UPLOADS.append(path)
    # Every second one stays to the end, outside the directories that are pruned.
    if len(UPLOADS) > 3:
        path = UPLOADS.pop(0)
        if rng.randrange(2) == 0:
            succeeds("mv", f"uploads/{path}", "uploads/")
        else:
            log("removed", os.path.basename(path))
            succeeds("rm", f"uploads/{path}")
        succeeds("find", "uploads", "-mindepth", "1", "-type", "d", "-empty", "-delete")


def mail(rng):
    """Delivers a message. Then reads, flags or expunges one, which may be from either site."""
    body = word("mail")
    mailbox.Maildir("Maildir", create=False).add(f"Subject: Hello\n\n{body}\n")
    log("saved", body)
    folder = rng.choice(["new", "new", "cur"])
    try:
        name = rng.choice(sorted(os.listdir(f"Maildir/{folder}")))
        with open(f"Maildir/{folder}/{name}") as file:
            words = re.findall(r"version-\S+", file.read())
        if words and rng.randrange(4) == 0:
            log("removed", words[0])
            os.unlink(f"Maildir/{folder}/{name}")
        else:
            flags = rng.choice(["S", "RS", "FS"])
            os.rename(f"Maildir/{folder}/{name}", f"Maildir/cur/{name.split(':')[0]}:2,{flags}")
    except (FileNotFoundError, IndexError):
        pass


def repeat(program):
    """Takes one step for each byte of /run/steps."""
    rng = random.Random(f"{SEED} {SITE} {program.__name__}")
    steps = 0
    while not os.path.exists("/run/stop"):
        if steps < os.path.getsize("/run/steps"):
            program(rng)
            steps += 1
        time.sleep(rng.uniform(0.1, 0.6))


if sys.argv[3:] == ["shared"]:
    rng = random.Random(f"{SEED} {SITE}")
    for number in rng.sample(range(3), 2):
        edit(f"texts/shared-{number}", "shared", rng)
else:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(repeat, [editors, git, rsync, mail]))
