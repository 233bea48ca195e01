//! Names that a mount in the mode `close-to-open` has just used, and that the other mount changes.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use types::Consistency;

use super::shared::{Two, python};

fn append(path: &Path, text: &str) {
    let mut file = File::options().append(true).create(true).open(path).expect("open");
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).expect("write");
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

#[test]
fn a_write_reaches_the_file_that_has_the_name_at_the_open() {
    let Some(mut two) = Two::in_mode(Some(Consistency::CloseToOpen)) else { return };
    for loss in
        ["unlink", "replacement", "link", "rotation", "moved-directory", "removed-directory", "symlink"]
    {
        for call in ["append", "overwrite", "create"] {
            let [a, b] = two.dirs.clone().map(|dir| dir.join(format!("{loss}-{call}")));
            fs::create_dir_all(a.join("dir")).expect("mkdir");
            fs::write(a.join("dir/log"), "old").expect("write");
            symlink("dir", a.join("current")).expect("symlink");
            assert_eq!(read(&b.join("current/log")).as_deref(), Some("old"));
            let (log, kept) = (a.join("dir/log"), a.join("kept"));
            match loss {
                "unlink" => fs::remove_file(&log),
                "replacement" => fs::write(&kept, "").and_then(|()| fs::rename(&kept, &log)),
                "link" => fs::hard_link(&log, &kept).and_then(|()| fs::remove_file(&log)),
                "rotation" => fs::rename(&log, &kept),
                "moved-directory" => {
                    fs::rename(a.join("dir"), &kept).and_then(|()| fs::create_dir(a.join("dir")))
                }
                "removed-directory" => {
                    fs::remove_dir_all(a.join("dir")).and_then(|()| fs::create_dir(a.join("dir")))
                }
                _ => fs::create_dir(a.join("next"))
                    .and_then(|()| symlink("next", &kept))
                    .and_then(|()| fs::rename(&kept, a.join("current"))),
            }
            .expect(loss);
            let path = if call == "create" { "current/new" } else { "current/log" };
            match call {
                "overwrite" => fs::write(b.join(path), "new").expect("write"),
                _ => append(&b.join(path), "new"),
            }
            assert_eq!(read(&a.join(path)).as_deref(), Some("new"), "{loss}, {call}");
            let old = read(&kept).or_else(|| read(&kept.join("log")));
            assert!(old.is_none_or(|old| old == "old"), "{loss}, {call}: the old file was changed");
        }
    }
    two.end();
}

#[test]
fn truncate_and_a_reader_find_the_new_file_and_the_old_one_can_be_reopened() {
    let Some(mut two) = Two::in_mode(Some(Consistency::CloseToOpen)) else { return };
    let [a, b] = two.dirs.clone().map(|dir| dir.join("file"));
    let replace = |text| {
        fs::write(a.with_extension("new"), text).and_then(|()| fs::rename(a.with_extension("new"), &a))
    };
    replace("first").expect("write");
    let first = File::open(&b).expect("open");
    replace("second").expect("replace");
    assert_eq!(read(&b).as_deref(), Some("second"));
    let script = "import os, sys; b = sys.argv[1]; a = b.replace('/b/file', '/a/file'); os.stat(b); \
                  os.rename(a, a + '.old'); open(a, 'w').write('third'); os.truncate(b, 2)";
    python(script, &b);
    assert_eq!(
        [read(&a), read(&a.with_extension("old"))],
        ["th", "second"].map(|text| Some(text.to_string()))
    );

    let reopened = Path::new("/proc/self/fd").join(first.as_raw_fd().to_string());
    fs::write(&reopened, "rewritten").expect("open with O_TRUNC");
    append(&reopened, " twice");
    assert_eq!(read(&reopened).as_deref(), Some("rewritten twice"));
    drop(first);
    let script = "import os, sys; f = os.open(os.path.dirname(sys.argv[1]), os.O_TMPFILE | os.O_RDWR); \
                  open(f'/proc/self/fd/{f}', 'w').write('nameless'); print(os.read(f, 9).decode())";
    assert_eq!(python(script, &b), "nameless");
    two.end();
}

#[test]
fn the_kernel_shows_no_set_id_bits_after_a_users_change() {
    let Some(mut two) = Two::in_mode(Some(Consistency::CloseToOpen)) else { return };
    let path = two.dirs[0].join("program");
    fs::write(&path, "text").expect("write");
    for change in [
        "os.pwrite(f, b'x', 0)",
        "os.ftruncate(f, 3)",
        "os.posix_fallocate(f, 0, 9)",
        "os.copy_file_range(f, f, 1, 0, 5)",
    ] {
        fs::set_permissions(&path, PermissionsExt::from_mode(0o6777)).expect("chmod");
        // stat(1) asks only for the mode, which a write does not invalidate.
        let script = format!(
            "import os, sys; p = sys.argv[1]; os.setgid(1000); os.setuid(1000); os.stat(p); \
             f = os.open(p, os.O_RDWR); {change}; os.execvp('stat', ['stat', '-c', '%a', p])"
        );
        assert_eq!(python(&script, &path), "777", "{change}");
    }
    two.end();
}
