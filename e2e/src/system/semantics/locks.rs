//! Locks of fcntl(2), of open file descriptions, and of flock(2). A process has its own idea of each, so every test is a
//! small program.

use std::process::Command;

use super::{Behaviour, Place};
use tooling::shell;

pub const ALL: &[Behaviour] = &[
    ("a_record_lock_goes_with_any_close_of_its_process", record_locks),
    ("a_lock_of_an_open_file_description_is_that_descriptions_own", description_locks),
    ("flock_and_record_locks_know_nothing_of_each_other", apart),
    ("a_deadlock_of_record_locks_is_told", deadlock),
    ("a_waiter_gets_the_lock_when_its_holder_is_gone", waiters),
];

/// What every program begins with. `other` runs in a child and answers whether it went without an error.
const BEGIN: &str = r#"
import errno, fcntl, os, signal, struct, sys
f = os.open("f", os.O_RDWR | os.O_CREAT)
os.write(f, b"12")
def other(call):
    child = os.fork()
    if child == 0:
        try: call()
        except OSError as e: os._exit(1 if e.errno in (errno.EAGAIN, errno.EACCES) else 2)
        os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, 1), code
    return code == 0
def mine():
    return os.open("f", os.O_RDWR)
NOW = fcntl.LOCK_EX | fcntl.LOCK_NB
def described(fd, kind):
    # F_OFD_SETLK, and struct flock of fcntl(2)
    fcntl.fcntl(fd, 37, struct.pack("@hhqqi4x", kind, 0, 0, 0, 0))
"#;

fn program(place: &Place, text: &str) -> anyhow::Result<()> {
    let mut python = Command::new("python3");
    python.args(["-c", &format!("{BEGIN}{text}")]).current_dir(&place.dir);
    shell::read(&mut python).map(drop)
}

fn record_locks(place: &Place) -> anyhow::Result<()> {
    program(
        place,
        r#"
fcntl.lockf(f, NOW, 1, 0)
fcntl.lockf(mine(), NOW, 1, 0)
assert not other(lambda: fcntl.lockf(mine(), NOW, 1, 0))
assert other(lambda: fcntl.lockf(mine(), NOW, 1, 1))
os.close(mine())
assert other(lambda: fcntl.lockf(mine(), NOW, 1, 0))
"#,
    )
}

fn description_locks(place: &Place) -> anyhow::Result<()> {
    program(
        place,
        r#"
second = mine()
described(f, fcntl.F_WRLCK)
try: described(second, fcntl.F_WRLCK)
except OSError as e: assert e.errno in (errno.EAGAIN, errno.EACCES)
else: raise AssertionError("both have it")
os.close(mine())
assert not other(lambda: described(mine(), fcntl.F_WRLCK))
copy = os.dup(f)
os.close(f)
assert not other(lambda: described(mine(), fcntl.F_WRLCK))
os.close(copy)
described(second, fcntl.F_WRLCK)
"#,
    )
}

fn apart(place: &Place) -> anyhow::Result<()> {
    program(
        place,
        r#"
fcntl.flock(f, NOW)
assert not other(lambda: fcntl.flock(mine(), NOW))
assert other(lambda: fcntl.lockf(mine(), NOW))
"#,
    )
}

fn deadlock(place: &Place) -> anyhow::Result<()> {
    program(
        place,
        r#"
fcntl.lockf(f, fcntl.LOCK_EX, 1, 0)
told, tell = os.pipe()
child = os.fork()
if child == 0:
    fcntl.lockf(f, fcntl.LOCK_EX, 1, 1)
    os.write(tell, b"x")
    fcntl.lockf(f, fcntl.LOCK_EX, 1, 0)
    os._exit(0)
os.read(told, 1)
# It may not wait yet: then this one does, and the child is told.
try: fcntl.lockf(f, fcntl.LOCK_EX, 1, 1)
except OSError as e:
    assert e.errno == errno.EDEADLK, e
    fcntl.lockf(f, fcntl.LOCK_UN, 1, 0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
else:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1
"#,
    )
}

fn waiters(place: &Place) -> anyhow::Result<()> {
    program(
        place,
        r#"
for lock in (fcntl.lockf, fcntl.flock):
    told, tell = os.pipe()
    child = os.fork()
    if child == 0:
        lock(mine(), fcntl.LOCK_EX)
        os.write(tell, b"x")
        signal.pause()
    os.read(told, 1)
    assert not other(lambda: lock(mine(), NOW))
    os.kill(child, signal.SIGKILL)
    own = mine()
    lock(own, fcntl.LOCK_EX)
    os.waitpid(child, 0)
    lock(own, fcntl.LOCK_UN)
"#,
    )
}
