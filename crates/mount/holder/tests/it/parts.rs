//! The code of the helper processes: holders, standbys and engines.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holder::{
    Ended, FdStore, HolderClient, HolderClientError, Item, Name, Options, Plan, Role, Start, hold,
    run_standby,
};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::serving;

/// The environment variables that give a helper process its role and its test directory.
pub const PART: &str = "HOLDER_TEST_PART";
pub const FOLDER: &str = "HOLDER_TEST_FOLDER";

/// If this file exists, the holder hands its mounts over on shutdown instead of unmounting them.
pub const HANDS_OVER: &str = "hands-over";

/// The entry point of the helper processes. It does nothing when run as an ordinary test.
#[test]
fn part() {
    let (Ok(part), Ok(folder)) = (std::env::var(PART), std::env::var(FOLDER)) else { return };
    let folder = PathBuf::from(folder);
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    if part != "engine" {
        set_parent_process_death_signal(Some(Signal::KILL)).expect("ends with the test");
    }
    let plans = || {
        vec![Plan {
            dir: folder.join("mount"),
            volume: "tested".to_string(),
            features: Default::default(),
            is_protected: false,
            sync: fuse_mount::SyncMethod::AtClose,
        }]
    };
    match part.as_str() {
        "engine" => engine(&folder),
        "holder" => keep(&folder, Start::Mount(plans()), None),
        "no-program" => keep(&folder, Start::Mount(plans()), Some("/nothing/of/this/name")),
        "second" => second(&folder),
        "successor" => succeed(&folder),
        "beside" => {
            let noted = folder.join("keeps");
            run_standby(&folder.join("socket"), |keeps| {
                fs::write(&noted, format!("{keeps:?}")).expect("written")
            });
        }
        "adopter" => keep(&folder, Start::Adopt(Duration::from_secs(10)), None),
        "lonely" => keep(&folder, Start::Adopt(Duration::from_millis(50)), None),
        other => panic!("no part {other}"),
    }
}

fn keep(folder: &Path, start: Start, program: Option<&str>) {
    let (stopped, stop) = UnixStream::pair().expect("sockets");
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGTERM, stop).expect("registered");
    let items = match &start {
        Start::Mount(_) => {
            let lock = File::create(folder.join("lock")).expect("a lock");
            vec![(Name::new("lock").expect("a name"), OwnedFd::from(lock))]
        }
        _ => Vec::new(),
    };
    let program = program.map_or(PathBuf::from("/usr/bin/env"), PathBuf::from);
    let exe = std::env::current_exe().expect("this program");
    let arguments = vec![
        format!("{PART}=engine").into(),
        exe.into(),
        "parts::part".into(),
        "--exact".into(),
        "--nocapture".into(),
    ];
    let (socket, upgrade) = (folder.join("socket"), Arc::default());
    let (adopted, hands_over) = (|| {}, folder.join(HANDS_OVER).exists());
    let options =
        Options { program, arguments, socket, start, items, renews: false, upgrade, adopted, hands_over };
    let ended = hold(options, stopped.as_fd()).unwrap_or_else(|error| panic!("{error}"));
    let may_give_up = folder.join("starting").exists() && matches!(ended, Ended::GivenUp);
    assert!(may_give_up || matches!(ended, Ended::Done | Ended::Succeeded | Ended::HandedOver), "{ended:?}");
}

/// Takes over from the running holder, as an upgraded holder does.
fn succeed(folder: &Path) {
    let mut client = loop {
        // The connection fails while one holder is handing over to the next.
        match HolderClient::connect(&folder.join("socket"), Role::Standby) {
            Ok(client) => break client,
            Err(_) => std::thread::yield_now(),
        }
    };
    let taken = client.take().expect("taken");
    let taken = client.succeed(taken).expect("it lets go");
    keep(folder, Start::Resume(taken), None);
}

/// A standby that becomes the holder when the holder is gone.
fn second(folder: &Path) {
    let noted = folder.join(format!("taken-{}", std::process::id()));
    let mut times = 0;
    let taken = loop {
        // The connection fails while one holder is handing over to the next.
        let Ok(mut client) = HolderClient::connect(&folder.join("socket"), Role::Standby) else { continue };
        let Ok(mut taken) = client.take() else { continue };
        times += 1;
        fs::write(&noted, times.to_string()).expect("written");
        let end = loop {
            if let Err(end) = client.follow(&mut taken) {
                break end;
            }
        };
        match end {
            HolderClientError::Succeeded => continue,
            _ => break taken,
        }
    };
    keep(folder, Start::Resume(taken), None);
}

/// A minimal engine: takes over the mount, serves an empty directory, and exits on SIGTERM.
fn engine(folder: &Path) {
    let crashes = folder.join("crashes");
    if let Some(left) = fs::read_to_string(&crashes).ok().and_then(|text| text.parse::<u32>().ok())
        && left > 0
    {
        fs::write(&crashes, (left - 1).to_string()).expect("written");
        std::process::exit(3);
    }
    let mut client = HolderClient::inherited().expect("a holder");
    if fs::remove_file(folder.join("crash-late")).is_ok() {
        std::process::exit(4);
    }
    let mut taken = client.take().expect("taken");
    let device = taken.find(1, Name::device()).expect("the device").try_clone();
    let device = device.expect("a descriptor");
    remember(folder, &mut client, &mut taken);
    put_what_is_asked(folder, &mut client, &mut taken);
    fuse_mount::ask_for_resend(device.as_fd()).expect("Linux 6.9");
    let (stopped, stop) = UnixStream::pair().expect("sockets");
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGTERM, stop).expect("registered");
    if fs::remove_file(folder.join("start-hangs")).is_ok() {
        fs::write(folder.join("starting"), std::process::id().to_string()).expect("written");
        return std::thread::sleep(Duration::from_secs(120));
    }
    let mut server = serving::Server::new(device);
    server.stalls = fs::remove_file(folder.join("stall")).is_ok();
    client.ready().expect("told");
    let mut list = OpenOptions::new().create(true).append(true).open(folder.join("engines")).expect("a list");
    list.write_all(format!("{}\n", std::process::id()).as_bytes()).expect("written");
    let mut alone = None;
    loop {
        let life = client.life().expect("a descriptor");
        let mut watched = [
            PollFd::new(server.device(), PollFlags::IN),
            PollFd::new(&stopped, PollFlags::IN),
            PollFd::new(&life, PollFlags::empty()),
        ];
        if poll(&mut watched, None).is_err() {
            continue;
        }
        let [request, stop, lost] = watched.map(|fd| !fd.revents().is_empty());
        if request && !server.serve_one() {
            return;
        }
        if stop && folder.join(HANDS_OVER).exists() {
            return;
        }
        if stop {
            taken.mounts().next().expect("a mount").place.unmount(true).expect("unmounted");
            return client.bye(None).expect("told");
        }
        if lost && let Ok(mut next) = HolderClient::connect(&folder.join("socket"), Role::Engine) {
            next.give(&taken).expect("given");
            (client, alone) = (next, None);
        } else if lost && alone.get_or_insert_with(Instant::now).elapsed() > Duration::from_secs(20) {
            // No holder has appeared for a long time, so the test must have ended.
            taken.mounts().next().expect("a mount").place.unmount(true).expect("unmounted");
            return;
        }
    }
}

/// Appends a line to the arena that the first engine created, and records the resulting number of lines.
fn remember(folder: &Path, client: &mut HolderClient, taken: &mut FdStore) {
    let name = Name::new("arena").expect("a name");
    if taken.find(1, name.clone()).is_none() {
        let flags = rustix::fs::MemfdFlags::CLOEXEC;
        let arena = rustix::fs::memfd_create("arena", flags).expect("memory");
        client.put(1, &name, arena.as_fd()).expect("kept");
        taken.put(Item { mount: 1, name: name.clone(), descriptor: Arc::new(arena) }).expect("kept");
    }
    let arena = taken.find(1, name.clone()).expect("the arena").try_clone().expect("a descriptor");
    let (mut arena, mut lines) = (File::from(arena), String::new());
    arena.seek(SeekFrom::Start(0)).expect("its beginning");
    arena.read_to_string(&mut lines).expect("read");
    arena.write_all(b"line\n").expect("written");
    let mut starts =
        OpenOptions::new().create(true).append(true).open(folder.join("starts")).expect("a list");
    let line = format!("{} {}\n", client.start(), lines.lines().count() + 1);
    starts.write_all(line.as_bytes()).expect("written");
}

fn put_what_is_asked(folder: &Path, client: &mut HolderClient, taken: &mut FdStore) {
    let Ok(name) = fs::read_to_string(folder.join("put")) else { return };
    let name = Name::new(&name).expect("a name");
    let file = OwnedFd::from(File::open("/dev/null").expect("opened"));
    client.put(1, &name, file.as_fd()).expect("kept");
    taken.put(Item { mount: 1, name, descriptor: Arc::new(file) }).expect("kept");
}
