//! `holdfast migrate-copy`: one pass, in the pod of a migration. `holdfast migrate` shows the last line of its output.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use fuse_mount::Row;
use operator::migration::{EXIT_FULL, EXIT_XATTR, NEW_DIR, OLD_DIR, SCRATCH_DIR};
use tree_copy::{CopyError, EntryError, Options, Progress};
use types::ByteSize;

use crate::args::MigrateCopyArgs;
use crate::output::{note, print_line};
use crate::text::{count, escaped, span};

/// The threads mostly wait for the two volumes, so their number does not depend on the cores.
const THREADS: usize = 16;

/// The time between two lines of progress.
const INTERVAL: Duration = Duration::from_secs(2);

/// The other FUSE filesystems that are known to change a file's ctime with each write.
const FUSE_WITH_CTIMES: [&str; 3] = ["fuse.ceph-fuse", "fuse.glusterfs", "fuse.juicefs"];

pub fn run(args: &MigrateCopyArgs) -> anyhow::Result<ExitCode> {
    let trusts_ctimes = mount_at(Path::new(OLD_DIR)).is_some_and(|mount| keeps_ctimes(&mount));
    let options = Options {
        source: Path::new(OLD_DIR),
        target: Path::new(NEW_DIR),
        scratch: Path::new(SCRATCH_DIR),
        is_last: args.last,
        compare_all: args.selection.compare_all || !trusts_ctimes,
        excluded: &args.selection.exclude,
        skipped_xattrs: &args.selection.skip_xattr,
        threads: THREADS,
        quiet_time: tree_copy::QUIET_TIME,
        sync: &client::sync,
    };
    let (progress, began) = (&Progress::default(), Instant::now());
    let copied = std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The copy matters more than its log.
                let _ = print_line(state(progress));
            }
        });
        tree_copy::copy(&options, progress)
    });
    let Err(error) = copied else {
        print_line(summary(progress, began.elapsed()) + &unmatched(&options))?;
        return Ok(ExitCode::SUCCESS);
    };
    note(escaped(&error.to_string()));
    Ok(match error {
        CopyError::Entry { cause: EntryError::Xattr { .. }, .. } => EXIT_XATTR.into(),
        _ if error.is_full() => EXIT_FULL.into(),
        _ => ExitCode::FAILURE,
    })
}

/// The mount that contains `dir`, if it can be found.
fn mount_at(dir: &Path) -> Option<Row> {
    let dir = File::open(dir).ok()?;
    let id = fuse_mount::mount_of(dir.as_fd()).ok()?;
    fuse_mount::rows().ok()?.into_iter().find(|row| row.id == id)
}

/// Whether an unchanged ctime proves that a file is unchanged. A mounted bucket or SFTP server shows the mtime in its place,
/// which a program can set back.
fn keeps_ctimes(mount: &Row) -> bool {
    !mount.fstype.starts_with("fuse") || mount.is_ours() || FUSE_WITH_CTIMES.contains(&mount.fstype.as_str())
}

fn state(progress: &Progress) -> String {
    let (files, bytes) = (progress.files.get(), ByteSize(progress.bytes.get()));
    let (all_files, all_bytes) = (progress.total_files.get(), ByteSize(progress.total_bytes.get()));
    match (files, bytes.0, all_files) {
        (_, _, 0) => format!("checking: {}, {bytes}", count(files, "file")),
        (0, 0, _) => format!("counting: {}, {all_bytes}", count(all_files, "file")),
        _ => format!("copying: {files} of {}, {bytes} of {all_bytes}", count(all_files, "file")),
    }
}

fn summary(progress: &Progress, time: Duration) -> String {
    let (files, time) = (count(progress.files.get(), "file"), span(time.as_secs()));
    let [read, written] = [&progress.read_bytes, &progress.written_bytes].map(|bytes| ByteSize(bytes.get()));
    let postponed = match progress.postponed.get() {
        0 => String::new(),
        files => format!("; {} changed meanwhile", count(files, "file")),
    };
    format!("checked {files} in {time}: read {read}, wrote and verified {written}{postponed}")
}

/// A remark for each exclusion that names nothing, probably because it is meant as a pattern.
fn unmatched(options: &Options<'_>) -> String {
    let missing =
        options.excluded.iter().filter(|name| options.source.join(name).symlink_metadata().is_err());
    missing
        .map(|name| format!("; the root has no entry {} to exclude", escaped(name)))
        .collect::<Vec<_>>()
        .concat()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use fuse_mount::Row;

    use super::{keeps_ctimes, mount_at};

    #[test]
    fn the_ctimes_of_an_unknown_fuse_filesystem_prove_nothing() {
        let found = mount_at(Path::new("/proc")).expect("the mount of /proc");
        for (fstype, expected) in [
            ("ext4", true),
            ("nfs4", true),
            ("fuse.holdfast", true),
            ("fuseblk.holdfast", true),
            ("fuse.juicefs", true),
            ("fuse.s3fs", false),
            ("fuse.rclone", false),
            ("fuse", false),
        ] {
            assert_eq!(keeps_ctimes(&Row { fstype: fstype.into(), ..found.clone() }), expected, "{fstype}");
        }
    }
}
