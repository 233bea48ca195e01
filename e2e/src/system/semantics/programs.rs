//! Less common uses: bind mounts, removed files that are still referred to, capabilities, sticky and set-group-ID
//! directories, remounts.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::fs::{Mode, OFlags};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use tooling::shell;

use super::{Behaviour, Place, as_user};

pub const ALL: &[Behaviour] = &[
    ("a_replaced_file_stays_where_it_is_mounted", mounted_file),
    ("a_removed_file_can_be_opened_through_a_reference", referred_to),
    ("a_removed_current_directory_answers", current_directory),
    ("a_chown_that_sets_nothing_is_the_owners", empty_chown),
    ("capabilities_count_in_sticky_directories", sticky),
    ("blocks_count_from_write_on", blocks),
    ("a_list_keeps_the_group_of_a_shared_directory", shared_directory),
    ("a_read_from_cache_moves_the_atime", read_from_cache),
    ("a_mount_can_be_made_read_only_and_back", read_only),
    ("what_the_kernel_has_for_no_fuse_filesystem_is_refused", not_for_fuse),
];

/// A bind mount; unmounted when dropped.
struct Mounted<'a>(&'a std::path::Path);

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let _ = unmount(self.0, UnmountFlags::DETACH);
    }
}

fn mounted_file(place: &Place) -> anyhow::Result<()> {
    let (file, new) = (place.path("conf"), place.path("conf.new"));
    let target = place.elsewhere.join("conf");
    fs::write(&file, "old")?;
    fs::write(&target, "")?;
    mount_bind(&file, &target).context("mount the file elsewhere")?;
    let _mounted = Mounted(&target);
    fs::write(&new, "new")?;
    fs::rename(&new, &file)?;
    for _ in 0..2 {
        let read = fs::read_to_string(&target).context("read what was replaced")?;
        ensure!(read == "old", "it reads {read:?}");
    }
    fs::remove_file(&file)?;
    File::options().append(true).open(&target)?.write_all(b"er")?;
    ensure!(fs::read_to_string(&target)? == "older", "what was replaced cannot be written");
    Ok(())
}

fn referred_to(place: &Place) -> anyhow::Result<()> {
    let path = place.path("file");
    fs::write(&path, "kept")?;
    let reference = rustix::fs::open(&path, OFlags::PATH, Mode::empty())?;
    fs::remove_file(&path)?;
    let again = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reference));
    ensure!(fs::metadata(&again).context("stat it")?.nlink() == 0, "it has a name");
    let mut text = String::new();
    File::open(&again).context("open it")?.read_to_string(&mut text)?;
    ensure!(text == "kept", "it reads {text:?}");
    Ok(())
}

fn current_directory(place: &Place) -> anyhow::Result<()> {
    fs::create_dir(place.path("dir"))?;
    let line = "rmdir ../dir && stat -c %h . && ls -a . && test -d . && ! touch file 2>/dev/null";
    let mut command = Command::new("sh");
    let output = shell::output(command.args(["-c", line]).current_dir(place.path("dir")))?;
    ensure!(output.status.success(), "{}", shell::printed(&output));
    Ok(())
}

fn empty_chown(place: &Place) -> anyhow::Result<()> {
    let program = place.path("program");
    fs::copy("/bin/true", &program)?;
    let mode = || fs::metadata(&program).map(|meta| meta.mode() & 0o7777);
    let chown_nothing = format!("chown : {}", program.display());
    chown(&program, Some(4001), Some(4001))?;
    fs::set_permissions(&program, PermissionsExt::from_mode(0o4755))?;
    ensure!(!as_user(4002, 4002, &chown_nothing)?, "a stranger's chown was done");
    ensure!(mode()? == 0o4755, "a stranger took the set-user-ID bit");
    ensure!(as_user(4001, 4001, &chown_nothing)?, "the owner's chown was refused");
    ensure!(mode()? == 0o755, "the bit stays with a chown of its owner");
    Ok(())
}

fn sticky(place: &Place) -> anyhow::Result<()> {
    fs::set_permissions(&place.dir, PermissionsExt::from_mode(0o1777))?;
    chown(&place.dir, Some(4003), Some(4003))?;
    let file = place.path("file");
    fs::write(&file, "")?;
    let remove = format!("rm -f {}", file.display());
    ensure!(!as_user(4001, 4001, &remove)?, "a stranger removed it");
    let mut command = Command::new("setpriv");
    command.args(["--reuid=4001", "--regid=4001", "--clear-groups"]);
    command.args(["--inh-caps=+fowner", "--ambient-caps=+fowner", "sh", "-c", &remove]);
    let output = shell::output(&mut command)?;
    ensure!(output.status.success() && !file.exists(), "CAP_FOWNER: {}", shell::printed(&output));
    Ok(())
}

fn blocks(place: &Place) -> anyhow::Result<()> {
    let path = place.path("file");
    for bytes in [10, 5000, 1_000_000, 9_000_000] {
        fs::write(&path, vec![7; bytes])?;
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(300) {
            let told = fs::metadata(&path)?.blocks() * 512;
            ensure!(told >= bytes as u64, "{told} bytes are told of {bytes}, after {:?}", began.elapsed());
        }
    }
    Ok(())
}

fn shared_directory(place: &Place) -> anyhow::Result<()> {
    let shared = place.path("shared");
    fs::create_dir(&shared)?;
    chown(&shared, Some(4001), Some(5000))?;
    let add = |groups: &str| -> anyhow::Result<u32> {
        // setfacl(1) leaves a list alone that says the same already.
        shell::run(Command::new("setfacl").arg("-b").arg(&shared))?;
        fs::set_permissions(&shared, PermissionsExt::from_mode(0o2775))?;
        let mut command = Command::new("setpriv");
        command.args(["--reuid=4001", "--regid=4001", groups, "setfacl", "-m", "u:4002:rwx"]).arg(&shared);
        let output = shell::output(&mut command)?;
        ensure!(output.status.success(), "{}", shell::printed(&output));
        Ok(fs::metadata(&shared)?.mode() & 0o7777)
    };
    let (member, stranger) = (add("--groups=4001,5000")?, add("--clear-groups")?);
    ensure!((member, stranger) == (0o2775, 0o775), "modes {member:o} and {stranger:o}");
    Ok(())
}

fn read_from_cache(place: &Place) -> anyhow::Result<()> {
    let path = place.path("mailbox");
    fs::write(&path, "mail")?;
    fs::read(&path)?;
    let old = std::time::SystemTime::now() - Duration::from_secs(20 * 86_400);
    let times = fs::FileTimes::new().set_accessed(old).set_modified(old);
    File::options().write(true).open(&path)?.set_times(times)?;
    ensure!(fs::metadata(&path)?.accessed()? == old, "the time was not set");
    fs::read(&path)?;
    let began = Instant::now();
    while fs::metadata(&path)?.accessed()? == old {
        ensure!(began.elapsed() < Duration::from_secs(2), "it was read, and stat tells the old time");
    }
    Ok(())
}

fn not_for_fuse(place: &Place) -> anyhow::Result<()> {
    let file = place.path("swap");
    fs::write(&file, vec![0; 1 << 20])?;
    fs::set_permissions(&file, PermissionsExt::from_mode(0o600))?;
    shell::output(Command::new("mkswap").arg(&file))?;
    for (program, arguments, on) in
        [("fsfreeze", &["--freeze"][..], &place.dir), ("fstrim", &[], &place.dir), ("swapon", &[], &file)]
    {
        let output = shell::output(Command::new(program).args(arguments).arg(on))?;
        ensure!(!output.status.success(), "{program} was done");
    }
    ensure!(fs::metadata(&file)?.len() == 1 << 20, "the file is not what it was");
    Ok(())
}

fn read_only(place: &Place) -> anyhow::Result<()> {
    let mount = place.dir.parent().context("the mount")?;
    let remount = |how: &str| {
        shell::read(Command::new("mount").args(["-i", "-o", &format!("remount,{how}")]).arg(mount)).map(drop)
    };
    remount("ro")?;
    let refused = fs::write(place.path("file"), "");
    remount("rw")?;
    ensure!(
        refused.is_err_and(|error| error.kind() == std::io::ErrorKind::ReadOnlyFilesystem),
        "it can be written"
    );
    fs::write(place.path("file"), "").context("write again")
}
