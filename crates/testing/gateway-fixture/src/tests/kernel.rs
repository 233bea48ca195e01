//! Compares the permission checks with the kernel's: random users make random calls on a volume and in a local directory.

use std::collections::HashSet;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use gateway::{Access, Caller, Errno, FileKind, Ino, Nanos, NewKind, SetAttr, SetTime, Stability, Volume};
use random::Random;
use rustix::fs::{self, AtFlags, CWD, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use test_support::settings::histories;

use super::{ROOT, start, with_mode};

const SEEDS: u64 = 5;
const STEPS: u32 = 800;

/// The users and the groups.
const IDS: [u32; 4] = [0, 1000, 1001, 1002];

const ACL: &str = "system.posix_acl_access";
const XATTR: &str = "user.test";

type Names = Vec<&'static str>;

#[derive(Debug)]
enum Call {
    Mkdir(u32),
    Create(u32),
    Unlink,
    Rmdir,
    Rename(Names),
    Chmod(u32),
    Chown(Option<u32>, Option<u32>),
    Utimes(SetTime),
    Read,
    Write,
    Execute,
    SetXattr,
    SetAcl(Vec<u8>),
}

fn draw_names(random: &mut Random) -> Names {
    (0..random.pick(&[1, 1, 2, 2, 2, 3])).map(|_| random.pick(&["a", "b"])).collect()
}

/// Most bits are set. Set-group-ID comes only with group execution, without which Linux releases treat it differently.
fn draw_mode(random: &mut Random) -> u32 {
    let mode = (random.below(0o10000) | random.below(0o1000)) as u32;
    if mode & 0o010 == 0 { mode & !0o2000 } else { mode }
}

/// The entries of the owner, a user, the group, another group, the mask and the others.
fn draw_acl(random: &mut Random) -> Vec<u8> {
    let mut list = 2_u32.to_le_bytes().to_vec();
    for tag in [1_u16, 2, 4, 8, 16, 32] {
        list.extend(tag.to_le_bytes());
        list.extend(((random.below(8) | random.below(8)) as u16).to_le_bytes());
        list.extend(if matches!(tag, 2 | 8) { random.pick(&IDS) } else { u32::MAX }.to_le_bytes());
    }
    list
}

fn draw_call(random: &mut Random, who: &Caller, names: &Names) -> Call {
    match random.below(15) {
        0 | 1 => Call::Mkdir(draw_mode(random)),
        2 => Call::Create(draw_mode(random)),
        3 => Call::Unlink,
        4 => Call::Rmdir,
        5 | 6 => match draw_names(random) {
            // Both refuse this, but they look for the cycle at different times.
            to if to.starts_with(names) || names.starts_with(&to) => Call::Rename(names.clone()),
            to => Call::Rename(to),
        },
        7 => Call::Chmod(draw_mode(random)),
        8 => Call::Chown(Some(random.pick(&IDS)), None),
        9 => Call::Chown(None, Some(random.pick(&IDS))),
        10 => Call::Utimes(random.pick(&[SetTime::Now, SetTime::To(Nanos(1))])),
        11 => Call::Write,
        12 => Call::Execute,
        _ if who.uid == 0 => Call::SetAcl(draw_acl(random)),
        13 => Call::Read,
        _ => Call::SetXattr,
    }
}

/// Makes the call in a thread that has the caller's credentials.
fn in_kernel(root: &Path, who: &Caller, names: &Names, call: &Call) -> Result<(), Errno> {
    let (uid, gid) = (Uid::from_raw(who.uid), Gid::from_raw(who.gid));
    let as_caller = || {
        set_thread_groups(&who.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())
            .expect("the test needs root");
        set_thread_res_gid(gid, gid, gid).and_then(|()| set_thread_res_uid(uid, uid, uid)).unwrap();
        system_call(root, root.join(names.join("/")), call)
    };
    std::thread::scope(|scope| scope.spawn(as_caller).join().unwrap())
        .map_err(|error| Errno(error.raw_os_error()))
}

fn system_call(root: &Path, path: PathBuf, call: &Call) -> rustix::io::Result<()> {
    match call {
        Call::Mkdir(mode) => fs::mkdir(path, Mode::from(*mode)),
        Call::Create(mode) => fs::open(path, OFlags::CREATE | OFlags::EXCL, Mode::from(*mode)).map(drop),
        Call::Unlink => fs::unlink(path),
        Call::Rmdir => fs::rmdir(path),
        Call::Rename(to) => fs::rename(path, root.join(to.join("/"))),
        Call::Chmod(mode) => fs::chmod(path, Mode::from(*mode)),
        Call::Chown(uid, gid) => fs::chown(path, uid.map(Uid::from_raw), gid.map(Gid::from_raw)),
        Call::Utimes(time) => {
            let time = Timespec { tv_sec: 0, tv_nsec: if *time == SetTime::Now { fs::UTIME_NOW } else { 1 } };
            fs::utimensat(
                CWD,
                path,
                &Timestamps { last_access: time, last_modification: time },
                AtFlags::empty(),
            )
        }
        Call::Read => fs::open(path, OFlags::RDONLY, Mode::empty()).map(drop),
        Call::Write => rustix::io::write(fs::open(path, OFlags::RDWR, Mode::empty())?, &[1]).map(drop),
        Call::Execute => fs::access(path, fs::Access::EXEC_OK),
        Call::SetXattr => fs::setxattr(path, XATTR, &[1], XattrFlags::empty()),
        Call::SetAcl(list) => {
            fs::chmod(&path, Mode::empty()).and_then(|()| fs::setxattr(path, ACL, list, XattrFlags::empty()))
        }
    }
}

/// The directory and the last name of a path.
async fn walk(volume: &Volume, who: &Caller, names: &Names) -> Result<(Ino, &'static [u8]), Errno> {
    let (mut dir, (last, parents)) = (Ino::ROOT, names.split_last().unwrap());
    for name in parents.iter().chain(&["."]) {
        dir = volume.lookup(who, dir, name.as_bytes()).await?.ino;
    }
    Ok((dir, last.as_bytes()))
}

async fn in_gateway(volume: &Volume, who: &Caller, names: &Names, call: &Call) -> Result<(), Errno> {
    let (dir, name) = walk(volume, who, names).await?;
    let found = volume.lookup(who, dir, name).await;
    let setattr = async |set| volume.setattr(who, found?.ino, set).await.map(drop);
    match *call {
        Call::Mkdir(mode) => volume.make(who, dir, name, NewKind::Directory, with_mode(mode)).await.map(drop),
        Call::Create(mode) => volume.make(who, dir, name, NewKind::File, with_mode(mode)).await.map(drop),
        Call::Unlink => volume.unlink(who, dir, name).await,
        Call::Rmdir => volume.rmdir(who, dir, name).await,
        Call::Rename(ref to) => volume.rename(who, (dir, name), walk(volume, who, to).await?).await,
        Call::Chmod(mode) => setattr(with_mode(mode)).await,
        Call::Chown(uid, gid) => setattr(SetAttr { uid, gid, ..SetAttr::default() }).await,
        Call::Utimes(time) => {
            setattr(SetAttr { atime: Some(time), mtime: Some(time), ..SetAttr::default() }).await
        }
        Call::Read if found?.kind == FileKind::File => {
            volume.open(who, found?.ino, Access::READ).await.map(drop)
        }
        Call::Read => volume.readdir(who, found?.ino, 0, 9, true).await.map(drop),
        Call::Write => {
            let file = volume.open(who, found?.ino, Access::READ | Access::WRITE).await?;
            file.write(0, vec![1], Stability::Unstable).await.map(drop)
        }
        Call::Execute => volume
            .access(who, found?.ino)
            .await?
            .0
            .contains(Access::EXECUTE)
            .then_some(())
            .ok_or(Errno::EACCES),
        Call::SetXattr => volume.set_xattr(who, found?.ino, XATTR.as_bytes(), vec![1]).await,
        Call::SetAcl(ref list) => {
            setattr(with_mode(0)).await?;
            volume.set_xattr(who, found?.ino, ACL.as_bytes(), list.clone()).await
        }
    }
}

async fn ownership(volume: &Volume, names: &Names) -> Option<(u32, u32, u32)> {
    let (dir, name) = walk(volume, &ROOT, names).await.ok()?;
    volume.lookup(&ROOT, dir, name).await.ok().map(|attr| (attr.mode, attr.uid, attr.gid))
}

#[tokio::test(start_paused = true)]
async fn permissions_are_those_of_the_kernel() {
    if test_support::skip::unless_root() {
        return;
    }
    rustix::process::umask(Mode::empty());
    let (mut allowed, mut refused) = (HashSet::new(), HashSet::new());
    for seed in histories(0..SEEDS) {
        let ((_fixture, volume, _), mut random) = (start().await, Random::new(seed));
        // Every user can reach it, and tmpfs has no attributes of the namespace `user` before Linux 6.6.
        let local = tempfile::tempdir_in("/var/tmp").unwrap();
        fs::chmod(local.path(), Mode::from(0o777)).unwrap();
        for step in 0..STEPS {
            let who = Caller::new(random.pick(&IDS), random.pick(&IDS), vec![random.pick(&IDS)]);
            let names = draw_names(&mut random);
            let call = draw_call(&mut random, &who, &names);
            let expected = in_kernel(local.path(), &who, &names, &call);
            let stat = fs::stat(local.path().join(names.join("/"))).ok();
            assert_eq!(
                (in_gateway(&volume, &who, &names, &call).await, ownership(&volume, &names).await),
                (expected, stat.map(|stat| (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid))),
                "seed {seed}, step {step}: {call:?} of {names:?} by {who:?}"
            );
            match expected {
                Ok(()) => allowed.insert(discriminant(&call)),
                Err(errno) => {
                    [Errno::EACCES, Errno::EPERM].contains(&errno) && refused.insert(discriminant(&call))
                }
            };
        }
    }
    assert_eq!(
        (allowed.len(), refused.len()),
        (13, 12),
        "each call was allowed and, but for root's, refused"
    );
}
