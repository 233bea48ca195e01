//! An exclusive mount that cannot renew its lease, as the kernel's callers see it.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use client::Mount;
use extents::{FixedPlacement, MetadataFeatures};
use meta_client::{MetaFuture, MetaService};
use namespace::{Answer, Envelope, LeaseRequest, LeaseResponse, Query, Reply};
use tokio::sync::watch;

use super::World;
use super::service::MemoryMeta;

const TERM: Duration = Duration::from_secs(3);

/// What the kernel's caches may outlast the lease by, before the volume can move.
const MARGIN: Duration = Duration::from_secs(2);

const LEN: u64 = 8 << 20;

/// Maps a file, and prints its last byte for each line of input.
const MAPPER: &str = "
import mmap, sys
file = open(sys.argv[1], 'r+b'); pages = mmap.mmap(file.fileno(), 0); pages[8192] = 9
for line in sys.stdin: print(pages[-1], flush=True)
";

/// A service whose answer to polls can be changed. With `None`, they wait.
struct Polled(Arc<MemoryMeta>, watch::Receiver<Option<LeaseResponse>>);

impl MetaService for Polled {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.0.call(envelope)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.0.read(query)
    }

    fn lease(&self, _: LeaseRequest) -> MetaFuture<LeaseResponse> {
        let mut answer = self.1.clone();
        Box::pin(async move {
            let answer = answer.wait_for(Option::is_some).await.ok().and_then(|answer| answer.clone());
            Ok(answer.unwrap_or(LeaseResponse::Done))
        })
    }
}

fn mount(world: &mut World) -> (Mount, watch::Sender<Option<LeaseResponse>>) {
    world.meta.raise_level();
    let (polls, mut options) = (watch::Sender::new(Some(LeaseResponse::Done)), world.options());
    let features = MetadataFeatures { level: 1, intents: false, extended_intents: false };
    options.session.placement = FixedPlacement::with_features(world.groups.clone(), features);
    options.session.service = Arc::new(Polled(Arc::clone(&world.meta), polls.subscribe()));
    options.lease_term = Some(TERM);
    let served = async { client::open(options, |_| Ok(())).await?.serve().await };
    (world.runtime.block_on(served).expect("a mount"), polls)
}

fn wait_until(what: &str, is_reached: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_reached() {
        assert!(began.elapsed() < Duration::from_secs(30), "timed out until {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

fn cached_file(world: &World, name: &str) -> Arc<File> {
    fs::write(world.dir.join(name), vec![7; LEN as usize]).expect("write");
    Arc::new(File::options().read(true).write(true).open(world.dir.join(name)).expect("open"))
}

fn read_at(file: &Arc<File>, offset: u64) -> JoinHandle<bool> {
    let (file, mut byte) = (Arc::clone(file), [0]);
    thread::spawn(move || file.read_exact_at(&mut byte, offset).is_ok() && byte == [7])
}

#[test]
fn without_a_lease_no_cache_answers_and_callers_wait_for_its_renewal_or_get_an_error() {
    for answer in [LeaseResponse::Done, LeaseResponse::Fenced] {
        let Some(mut world) = World::new() else { return };
        let (mount, polls) = mount(&mut world);
        let [file, blocked] = ["file", "blocked"].map(|name| cached_file(&world, name));
        drop((cached_file(&world, "closed"), cached_file(&world, "mapped")));
        let mut python = Command::new("python3");
        python
            .args(["-c", MAPPER])
            .arg(world.dir.join("mapped"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut mapper = python.spawn().expect("python3");
        let (mut ask, mut told) =
            (mapper.stdin.take().expect("a pipe"), mapper.stdout.take().expect("a pipe"));
        let mut read_mapping = move || {
            let (mut line, asked) = (String::new(), writeln!(ask));
            asked.is_ok() && BufReader::new(&mut told).read_line(&mut line).is_ok() && line == "7\n"
        };
        assert!(read_mapping() && !world.dir.join("absent").exists() && file.metadata().is_ok());

        // A read has locked the first pages of a file, and the others are cached.
        blocked.sync_all().expect("fsync");
        let half = std::num::NonZeroU64::new(LEN / 2);
        rustix::fs::fadvise(&blocked, 0, half, rustix::fs::Advice::DontNeed).expect("fadvise");
        let (is_away, has_read) = (watch::Sender::new(true), Arc::new(AtomicBool::new(false)));
        let (away, reads) = (is_away.subscribe(), Arc::clone(&has_read));
        world.store.before_reads(move |_| {
            reads.store(true, Ordering::SeqCst);
            let mut away = away.clone();
            Box::pin(async move { drop(away.wait_for(|away| !away).await) })
        });
        let mut calls = vec![("a read in flight", read_at(&blocked, 0))];
        wait_until("the read has reached the disk", || has_read.load(Ordering::SeqCst));

        polls.send_replace(None);
        wait_until("the lease has expired", || mount.stats().files.held.is_some());
        thread::sleep(MARGIN);
        is_away.send_replace(false);
        let [closed, absent] = ["closed", "absent"].map(|name| world.dir.join(name));
        let [stated, written] = [&file, &file].map(Arc::clone);
        let is_absent = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        calls.extend([
            ("a cached read", read_at(&file, 0)),
            ("a cached read behind a locked page", read_at(&blocked, LEN - 1)),
            ("a read of a mapping", thread::spawn(read_mapping)),
            ("fstat", thread::spawn(move || stated.metadata().is_ok())),
            ("stat", thread::spawn(move || fs::metadata(closed).is_ok())),
            ("a cached absence", thread::spawn(move || fs::metadata(absent).is_err_and(is_absent))),
            ("a write", thread::spawn(move || written.write_all_at(&[7], LEN).is_ok())),
        ]);
        thread::sleep(Duration::from_secs(1));
        let answered: Vec<_> =
            calls.iter().filter(|(_, call)| call.is_finished()).map(|(what, _)| *what).collect();

        polls.send_replace(Some(answer.clone()));
        let ended: Vec<_> =
            calls.into_iter().map(|(what, call)| (what, call.join().expect("no panic"))).collect();
        mapper.wait().expect("its end");
        drop((file, blocked));
        assert_eq!(answered, [""; 0]);
        assert!(ended.iter().all(|(_, is_ok)| *is_ok == (answer == LeaseResponse::Done)), "{ended:?}");
        match answer {
            LeaseResponse::Done => world.stop(mount),
            _ => wait_until("the mount has closed its session", || world.sessions() == 0),
        }
    }
}
