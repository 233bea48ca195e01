"""Changes programs of a lower layer through an overlay, and prints what remains of their privileges."""
import os, struct, subprocess

OPTIONS = os.environ.get("OPTIONS", "")
IS_ROOT = "userxattr" not in OPTIONS
OWNER = 4001 if IS_ROOT else 0
NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)


def as_user(change):
    def run(path):
        if not os.fork():
            os.setgid(4002), os.setuid(4002)
            change(path)
            os._exit(0)
        assert os.wait()[1] == 0
    return run


def append(path):
    with open(path, "ab") as file:
        file.write(b"more")


changes = {
    "touched": lambda path: os.utime(path, (5, 5)),
    "renamed": lambda path: os.rename(path, path + ".new"),
    "linked": lambda path: os.link(path, path + ".link"),
    "opened": lambda path: open(path, "r+b").close(),
    "chowned": lambda path: os.chown(path, OWNER, OWNER),
    "chmodded-chowned": lambda path: (os.chmod(path, 0o6755), os.chown(path, OWNER, OWNER)),
    "capable-truncated": lambda path: (os.setxattr(path, "security.capability", NET_RAW), os.truncate(path, 9000)),
    "appended": append,
    "removed": os.remove,
}
if IS_ROOT:
    changes["user-renamed"] = as_user(changes["renamed"])
    changes["user-renamed-opened"] = as_user(
        lambda path: (changes["renamed"](path), changes["opened"](path + ".new")))
    changes["user-appended"] = as_user(append)
    changes["user-truncated"] = as_user(lambda path: os.truncate(path, 3))

os.umask(0)
os.chmod(".", 0o755)
for name in ["lower", "upper", "work", "merged", "plain", "lower/replaced", "lower/replaced/old"]:
    os.mkdir(name)
for name in changes:
    for path in [f"lower/{name}", f"plain/{name}"]:
        with open(path, "wb") as file:
            file.write(b"x" * 5000)
        os.chown(path, OWNER, OWNER)
        os.chmod(path, 0o6777 if name.startswith("user") else 0o6755)
        os.setxattr(path, "security.capability", NET_RAW)
        os.setxattr(path, "trusted.note" if IS_ROOT else "user.note", b"kept")
        os.utime(path, (7, 7))
layers = f"lowerdir=lower,upperdir=upper,workdir=work{OPTIONS}"
subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, "merged"], check=True)
for name, change in changes.items():
    change(f"merged/{name}"), change(f"plain/{name}")
os.removedirs("merged/replaced/old")
os.mkdir("merged/replaced")
# A new overlay has nothing cached.
subprocess.run(["umount", "merged"], check=True)
subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, "merged"], check=True)
print("replaced", os.listdir("merged/replaced"))
for path in sorted(f"{dir}/{name}" for dir in ["merged", "plain"] for name in os.listdir(dir) if name != "replaced"):
    stat = os.stat(path)
    print(path, oct(stat.st_mode), stat.st_uid, stat.st_gid, stat.st_size, min(stat.st_mtime, 9), sorted(os.listxattr(path)))
subprocess.run(["umount", "merged"], check=True)
