//! Differential test: random system calls of root and two ordinary users, each made in the mount and in a folder of
//! another filesystem, have to return and leave the same. Known differences stand in docs/reference/semantics.md, and in
//! [`put_right`].

mod call;

use std::fmt::Write as _;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Context, bail, ensure};
use random::Random;
use rustix::fs::{AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

use super::{Behaviour, Place, open_to_all};
use call::{Call, SHARED, Then, USERS, attributes, names, told};

pub const ALL: &[Behaviour] = &[("random_calls_of_three_users_end_as_on_another_filesystem", random_calls)];

/// After so many calls everything in both folders is compared.
const COMPARED_EVERY: u64 = 250;

/// After so many, both are emptied: they would be full of files that none of the users may change.
const EMPTIED_EVERY: u64 = 1_000;

/// Differences that are told before a run ends.
const TOLD_MAX: usize = 20;

/// What a call returned in the mount and in the other folder.
type Both = [Result<String, Errno>; 2];

/// A thread that is a user.
struct User {
    name: String,
    calls: Sender<Call>,
    answers: Receiver<Both>,
}

fn random_calls(place: &Place) -> anyhow::Result<()> {
    let calls = if place.long { 200_000 } else { 20_000 };
    let folder = |path: &std::path::Path| -> anyhow::Result<OwnedFd> {
        let path = path.join("beside");
        std::fs::create_dir(&path).context("make a folder")?;
        open_to_all(&path, 0o777)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(rustix::fs::open(path, flags, Mode::empty())?)
    };
    let (mount, other) = (folder(&place.dir)?, folder(&place.elsewhere)?);
    let folders = [mount.as_fd(), other.as_fd()];
    let differences = std::thread::scope(|scope| {
        let users = [0, USERS[0], USERS[1]].map(|uid| {
            let ((calls, called), (answer, answers)) = (channel::<Call>(), channel());
            scope.spawn(move || {
                become_user(uid).expect("root may change its user");
                for call in called {
                    if answer.send(folders.map(|folder| call.make(folder))).is_err() {
                        return;
                    }
                }
            });
            User { name: format!("user {uid}"), calls, answers }
        });
        compare(&users, folders, place.seed, calls)
    })?;
    ensure!(
        differences.is_empty(),
        "of {calls} calls with seed {} these do not end alike:\n{}",
        place.seed,
        differences.join("\n")
    );
    Ok(())
}

/// The calling thread is this user from now on, and in the groups of the same number and [`SHARED`].
fn become_user(uid: u32) -> rustix::io::Result<()> {
    if uid == 0 {
        return Ok(());
    }
    let (gid, uid) = (Gid::from_raw(uid), Uid::from_raw(uid));
    rustix::thread::set_thread_groups(&[gid, Gid::from_raw(SHARED)])?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)
}

/// Makes the calls one after another; what was different, in words.
fn compare(
    users: &[User; 3],
    folders: [BorrowedFd<'_>; 2],
    seed: u64,
    calls: u64,
) -> anyhow::Result<Vec<String>> {
    let mut random = Random::new(seed);
    let (mut differences, mut done, mut known) = (Vec::new(), 0, 0);
    for number in 1..=calls {
        let user = &users[random.below(3) as usize];
        let call = Call::choose(&mut random);
        let before = state(&call, folders[0]);
        user.calls.send(call.clone()).context("a user's thread ended")?;
        let [here, there] = user.answers.recv().context("a user's thread ended")?;
        done += u64::from(there.is_ok());
        let states = || folders.map(|folder| state(&call, folder));
        let is_compared = number.is_multiple_of(COMPARED_EVERY);
        let [mut left, mut right] = states();
        let mut is_known = false;
        if here != there || left != right || is_compared {
            follow_needless_punch(&call, folders)?;
            let bits = put_right(folders, "")?;
            known += bits;
            is_known = bits > 0 && matches!(call, Call::Stat { .. })
                || is_known_chown(&call, folders[0], &here, &there);
            [left, right] = states();
        }
        let mut difference = String::new();
        if here != there && !is_known {
            write!(difference, "returned {here:?}, not {there:?}")?;
        }
        if left != right {
            write!(difference, " left {left}, not {right}")?;
        }
        if is_compared && difference.is_empty() {
            let [left, right] = folders.map(|folder| tree(folder, ""));
            let (left, right) = (left?, right?);
            if let Some((left, right)) = left.iter().zip(&right).find(|(left, right)| left != right) {
                write!(difference, "or one before left {left}, not {right}")?;
            }
        }
        if !difference.is_empty() {
            differences.push(format!("{number}: {} {call:?} on {before}: {difference}", user.name));
            if differences.len() == TOLD_MAX {
                break;
            }
        }
        // What is unlike would make more calls end unlike.
        if !difference.is_empty() || number.is_multiple_of(EMPTIED_EVERY) {
            folders.into_iter().try_for_each(empty)?;
        }
    }
    println!(
        "semantics: {done} of {calls} calls succeeded, with seed {seed}; {known} set-group-ID bits stayed"
    );
    if done < calls / 10 {
        bail!("void: hardly a call succeeded");
    }
    Ok(differences)
}

/// Takes set-group-ID bits in the mount away which stayed there although their file's group may not execute it, and went in the other
/// folder because the caller is not in the group: that the kernel does not tell a FUSE server. How many.
fn put_right(folders: [BorrowedFd<'_>; 2], below: &str) -> anyhow::Result<u64> {
    let mut bits = 0;
    for (path, kind) in paths(folders[0], below)? {
        let [here, there] = folders.map(|folder| told(folder, &path, AtFlags::SYMLINK_NOFOLLOW));
        if let (Ok(here), Ok(there)) = (here, there)
            && kind != FileType::Directory
            && (here.0, there.0 & 0o2010) == (there.0 | 0o2000, 0)
        {
            rustix::fs::chmodat(folders[0], &path, Mode::from_raw_mode(there.0 & 0o7777), AtFlags::empty())?;
            bits += 1;
        }
        if kind == FileType::Directory {
            bits += put_right(folders, &path)?;
        }
    }
    Ok(bits)
}

/// Older versions of ext4 keep the set-ID bits if a punched hole lies beyond the end of the file. This clears them as the mount did.
fn follow_needless_punch(call: &Call, folders: [BorrowedFd<'_>; 2]) -> anyhow::Result<()> {
    let Call::Open { path, then: Then::Allocate { mode, at, .. }, .. } = call else { return Ok(()) };
    if let [Ok(here), Ok(there)] = folders.map(|folder| told(folder, path, AtFlags::empty()))
        && mode.contains(FallocateFlags::PUNCH_HOLE)
        && *at >= there.4
        && here.0 != there.0
        && here.0 == there.0 & (here.0 | !0o6000)
    {
        rustix::fs::chmodat(folders[1], path, Mode::from_raw_mode(here.0 & 0o7777), AtFlags::empty())?;
    }
    Ok(())
}

/// Whether a chown that sets nothing was refused in the other folder alone, since it would have taken such a bit.
fn is_known_chown(
    call: &Call,
    mount: BorrowedFd<'_>,
    here: &Result<String, Errno>,
    there: &Result<String, Errno>,
) -> bool {
    let path = match call {
        Call::Chown { path, owner: None, group: None, .. }
        | Call::Open { path, then: Then::Chown { owner: None, group: None }, .. } => path,
        _ => return false,
    };
    let mode = told(mount, path, AtFlags::empty()).map_or(0, |told| told.0);
    here.is_ok() && *there == Err(Errno::PERM) && mode & 0o2010 == 0o2000
}

/// The paths of what lies in a folder, in order.
fn paths(folder: BorrowedFd<'_>, below: &str) -> anyhow::Result<Vec<(String, FileType)>> {
    let here = if below.is_empty() { "." } else { below };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let all = names(rustix::fs::openat(folder, here, flags, Mode::empty())?)?;
    let named = all.into_iter().map(|(name, kind)| (name.to_string_lossy().into_owned(), kind));
    let named = named.filter(|(name, _)| name != "." && name != "..");
    Ok(named
        .map(|(name, kind)| (if below.is_empty() { name } else { format!("{below}/{name}") }, kind))
        .collect())
}

/// What lies at the names of a call; modes are octal.
fn state(call: &Call, folder: BorrowedFd<'_>) -> String {
    let state = |path: &str| match told(folder, path.trim_end_matches('/'), AtFlags::SYMLINK_NOFOLLOW) {
        Ok((mode, uid, gid, links, size, _)) => {
            format!("{path}: {mode:o} of {uid}:{gid}, {links} links, {size} bytes")
        }
        Err(errno) => format!("{path}: {errno:?}"),
    };
    call.paths().into_iter().map(state).collect::<Vec<_>>().join("; ")
}

/// Everything below a folder in order, with its content.
fn tree(folder: BorrowedFd<'_>, below: &str) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    for (path, kind) in paths(folder, below)? {
        let told = told(folder, &path, AtFlags::SYMLINK_NOFOLLOW)?;
        let attributes = attributes(&format!("/proc/self/fd/{}/{path}", folder.as_raw_fd()))?;
        let holds = match kind {
            FileType::Symlink => format!("{:?}", rustix::fs::readlinkat(folder, &path, Vec::new())?),
            FileType::RegularFile => {
                let file =
                    rustix::fs::openat(folder, &path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
                let mut bytes = vec![0; told.4 as usize];
                let read = rustix::io::pread(file, &mut bytes[..], 0)?;
                let sum =
                    bytes.iter().fold(0_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()));
                format!("{read} bytes, {sum:x}")
            }
            _ => String::new(),
        };
        all.push(format!("{path}: {told:?}, {attributes:?}, {holds}"));
        if kind == FileType::Directory {
            all.extend(tree(folder, &path)?);
        }
    }
    Ok(all)
}

fn empty(folder: BorrowedFd<'_>) -> anyhow::Result<()> {
    let path = format!("/proc/self/fd/{}/", folder.as_raw_fd());
    for entry in std::fs::read_dir(path).context("list what is there")? {
        let entry = entry?;
        let removed = if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())
        } else {
            std::fs::remove_file(entry.path())
        };
        removed.context("empty a folder")?;
    }
    Ok(())
}
