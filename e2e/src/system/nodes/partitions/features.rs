//! The features of volumes, outside partition 0.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};

use super::{DEADLINE, Lab, Run, ask, check_set, client, is_clean, target, until, volume, write_set};

pub(super) fn snapshots_and_policies(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (name, mount) = (volume(3), lab.mount(client(3)));
    let group = lab.ask_leader(&["snapshot", "create", "both", &name, &volume(1)]).err();
    ensure!(format!("{group:?}").contains("different metadata partitions"), "a group snapshot: {group:?}");

    // The mount must be asked to flush this.
    fs::write(mount.join("unsynced"), "kept")?;
    ask(lab, &["snapshot", "create", "one", &name])?;
    let clone = ask(lab, &["volume", "clone", &format!("{name}@one"), "clone"])?;
    ensure!(clone["partition"] == 3, "a clone is not beside its source: {clone}");
    let cloned = lab.add_client_as("client", 8, "clone", "replica:2")?;
    check_set(&cloned, "first")?;
    ensure!(fs::read_to_string(cloned.join("unsynced"))? == "kept", "the snapshot lacks a write");

    // The next node takes the volume of one that is cut off.
    lab.cut(&target("client-8")?)?;
    check_set(&lab.add_client_as("client", 9, "clone", "replica:2")?, "first")?;
    lab.heal(&target("client-8")?)?;
    ensure!(write_set(&cloned, "fenced").is_err(), "a fenced mount can still write");
    let sessions = lab.sessions()?;
    let session = sessions.iter().find(|one| one["volume"] == "clone").context("the clone has no session")?;
    lab.ask_leader(&["session", "evict", session["id"].as_str().context("a session has an ID")?, "--yes"])?;
    ensure!(write_set(&lab.mount(9), "evicted").is_err(), "an evicted mount can still write");
    [8, 9].into_iter().try_for_each(|number| lab.remove_client(number))?;
    lab.ask_leader(&["volume", "delete", "clone", "--yes"])?;

    // This moves extents to other placement groups, which only partition 0 knows.
    lab.ask_leader(&["policy", "set", &volume(1), "--redundancy", "replica:3"])?;
    until(DEADLINE, "the end of all jobs", || {
        let jobs = ask(lab, &["job", "list"])?;
        Ok(jobs
            .as_array()
            .is_some_and(|jobs| !jobs.is_empty() && jobs.iter().all(|job| job["state"] == "done")))
    })?;
    ["agent-1", "agent-2"].into_iter().try_for_each(|name| lab.stop(&target(name)?))?;
    lab.restart(&target(&format!("client-{}", client(1)))?)?;
    check_set(&lab.mount(client(1)), "first").context("from the third copy")?;
    lab.resume(&target("all")?)?;
    is_clean(lab)
}

pub(super) fn encryption_quotas_and_trash(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let options = ["--size=1GiB", "--redundancy=replica:2", "--partition=3", "--encryption=aes-256-gcm"];
    ask(lab, &[&["volume", "create", "private"], &options[..]].concat())?;
    // A client does not start without the keys of its volume, so the volume is its second mount.
    lab.add_client(7, "plain")?;
    let (name, keys) = ("client-7", lab.home("keys"));
    let mount = lab.home(name).join("private");
    fs::create_dir(&mount)?;
    lab.add_argument(name, format!("--mount=private={}", mount.display()))?;
    lab.add_argument(name, format!("--key-file={}", keys.display()))?;
    let mut use_keys = |versions: &[u8]| {
        fs::write(
            &keys,
            versions.iter().map(|one| format!("{one}:{one}{}=\n", "A".repeat(42))).collect::<String>(),
        )?;
        fs::set_permissions(&keys, fs::Permissions::from_mode(0o600))?;
        lab.restart(&target(name)?)
    };
    use_keys(&[1])?;
    write_set(&mount, "secret")?;
    use_keys(&[1, 2])?;
    use_keys(&[2])?;
    check_set(&mount, "secret").context("after a rotation of the key")?;

    let is_over_quota =
        |result: io::Result<()>| result.is_err_and(|error| error.kind() == ErrorKind::QuotaExceeded);
    fs::create_dir(mount.join("limited"))?;
    lab.ask_leader(&["quota", "set", "/limited", "--in=private", "--bytes=1MiB"])?;
    let large = vec![7; 8 << 20];
    ensure!(
        is_over_quota(fs::write(mount.join("limited/large"), &large)),
        "a directory has exceeded its quota"
    );
    fs::write(mount.join("large"), &large)?;
    lab.ask_leader(&["quota", "set", "/", "--in=private", "--user=0", "--bytes=16MiB"])?;
    ensure!(is_over_quota(fs::write(mount.join("more"), &large)), "a user has exceeded its quota");
    lab.remove_client(7)?;
    trash(lab)
}

/// The trash of one partition counts as free space in another.
fn trash(lab: &mut Lab) -> anyhow::Result<()> {
    const BYTES: usize = 128 << 20;
    let mut add = |number, name, partition| {
        ask(lab, &["volume", "create", name, "--size=1TiB", "--redundancy=replica:2", partition])?;
        lab.add_client_as("client", number, name, "replica:2")
    };
    let (deleted, other) = (add(8, "deleted", "--partition=1")?, add(9, "other", "--partition=3")?);
    let free = || rustix::fs::statvfs(&other).map(|stat| stat.f_bavail * stat.f_frsize);
    let halfway = free()? - BYTES as u64 / 2;
    fs::write(deleted.join("large"), vec![7; BYTES])?;
    lab.remove_client(8)?;
    until(DEADLINE, "less free space", || Ok(free()? < halfway))?;
    lab.ask_leader(&["volume", "delete", "deleted", "--yes"])?;
    until(DEADLINE, "more free space", || Ok(free()? > halfway))?;
    let trash = lab.ask_leader(&["volume", "list", "--deleted"])?;
    ensure!(trash.contains("deleted~"), "the volume was purged: {trash}");
    lab.remove_client(9)
}
