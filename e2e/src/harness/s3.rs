//! An S3 endpoint for tests, which counts requests and injects faults.
//!
//! It answers from files itself, or passes requests on to versitygw, which also checks their signatures and checksums. Either way, an
//! object is the file of its name, so tests can damage it. That does not hold in front of MinIO.

mod client;
mod http;
mod listing;
mod minio;
mod versitygw;

use std::fs;
use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;

pub use self::client::{Client, Version};
use self::http::{Request, error};
use self::minio::Minio;
pub use self::versitygw::Versitygw;
use super::net::Netns;

/// The name of the bucket, and the access key.
pub const BUCKET: &str = "tests";
pub const ACCESS_KEY: &str = "tester";
pub const SECRET_KEY: &str = "only-for-tests";
pub const RECOVERY_KEY: &str = "a recovery key that is only for tests";

const KEY_FILE: &str = "recovery.key";

/// What happens to every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// It is refused with this status and code.
    Refused(u16, &'static str),
    /// It gets no answer while the fault lasts.
    Hang,
    /// It takes effect, but its answer is cut off.
    Truncate,
    /// Its connection is closed.
    Outage,
    /// The same, but only if it uploads a blob.
    NoBlobs,
    /// One in twenty meets one of the faults in [`FLAKY`], which take turns.
    EveryTwentieth,
    /// It is denied, unless it is a GET.
    ReadOnly,
    /// It gets an internal error if it reads a blob.
    BrokenBlobs,
    /// It gets an internal error if it reads an object with one of these files.
    Broken(&'static [PathBuf]),
    /// It exceeds the quota if it is a PUT.
    Full,
    /// It exceeds the quota if it is a PUT, for as long as the object with this file exists.
    FullWhile(&'static Path),
    /// It is denied if it deletes the object with this file.
    Held(&'static Path),
}

const FLAKY: [Fault; 4] =
    [Fault::Refused(503, "SlowDown"), Fault::Outage, Fault::Refused(500, "InternalError"), Fault::Truncate];

/// What has passed the endpoint, including the requests that met a fault.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    /// The number of requests.
    pub requests: u64,
    /// The bytes of their bodies.
    pub uploaded: u64,
    /// The bytes of their answers.
    pub downloaded: u64,
}

/// Delays some requests until it is dropped. They then take effect, even if their sender is gone.
pub struct Hold(Arc<HeldRequests>);

struct HeldRequests {
    method: &'static str,
    part: &'static str,
    is_reached: AtomicBool,
}

impl Hold {
    /// Whether a request is waiting.
    pub fn is_reached(&self) -> bool {
        self.0.is_reached.load(Relaxed)
    }
}

#[derive(Default)]
struct Shared {
    objects: PathBuf,
    upstream: Option<SocketAddr>,
    fault: Mutex<Option<Fault>>,
    hold: Mutex<Weak<HeldRequests>>,
    traffic: Mutex<Traffic>,

    requests: AtomicU64,
    gets: AtomicU64,
    faulted: AtomicU64,
    has_ended: AtomicBool,
}

/// A running endpoint.
pub struct S3 {
    dir: PathBuf,
    address: SocketAddr,
    shared: Arc<Shared>,
    /// The server behind it, if there is one.
    pub versitygw: Option<Versitygw>,
    minio: Option<Minio>,
}

/// Writes the key files to `dir`. Returns the flags of an agent, and the further flag of a process with metadata.
pub fn flags(dir: &Path, address: SocketAddr) -> anyhow::Result<(Vec<String>, String)> {
    let (credentials, key) = (dir.join("credentials"), dir.join(KEY_FILE));
    fs::create_dir_all(dir)?;
    if !key.exists() {
        fs::write(
            &credentials,
            format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n"),
        )?;
        fs::write(&key, RECOVERY_KEY)?;
    }
    let store = [
        format!("--bucket=s3://{BUCKET}/prefix"),
        format!("--s3-endpoint=http://{address}"),
        format!("--s3-credentials={}", credentials.display()),
    ];
    Ok((store.into(), format!("--recovery-key={}", key.display())))
}

impl S3 {
    /// Starts one on loopback, with its files in `dir`. `is_real`: in front of versitygw.
    pub fn start(dir: &Path, is_real: bool) -> anyhow::Result<S3> {
        S3::serve(dir, TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, is_real)
    }

    /// The same at an address in the network namespace that `network` names.
    pub fn start_in(dir: &Path, network: &Path, address: SocketAddr, is_real: bool) -> anyhow::Result<S3> {
        S3::serve(dir, S3::listen_in(network, address)?, is_real)
    }

    /// The same in front of MinIO.
    pub fn before_minio(dir: &Path, network: &Path, address: SocketAddr) -> anyhow::Result<S3> {
        S3::serve_minio(dir, S3::listen_in(network, address)?)
    }

    /// Starts one on loopback, in front of MinIO.
    pub fn on_minio(dir: &Path) -> anyhow::Result<S3> {
        S3::serve_minio(dir, TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
    }

    fn serve_minio(dir: &Path, listener: TcpListener) -> anyhow::Result<S3> {
        fs::create_dir_all(dir.join("objects").join(BUCKET))?;
        S3::serve_before(dir, listener, None, Some(Minio::start(&dir.join("objects"))?))
    }

    fn listen_in(network: &Path, address: SocketAddr) -> anyhow::Result<TcpListener> {
        Netns(network.into()).run(|| TcpListener::bind(address).context("listen for S3 requests"))
    }

    /// The same on a socket of the caller.
    pub fn serve(dir: &Path, listener: TcpListener, is_real: bool) -> anyhow::Result<S3> {
        let objects = dir.join("objects");
        fs::create_dir_all(objects.join(BUCKET))?;
        let versitygw = is_real.then(|| Versitygw::start(&objects)).transpose()?;
        S3::serve_before(dir, listener, versitygw, None)
    }

    fn serve_before(
        dir: &Path,
        listener: TcpListener,
        versitygw: Option<Versitygw>,
        minio: Option<Minio>,
    ) -> anyhow::Result<S3> {
        let shared = Arc::new(Shared {
            objects: dir.join("objects"),
            upstream: versitygw
                .as_ref()
                .map(|server| server.address)
                .or(minio.as_ref().map(|server| server.address)),
            ..Shared::default()
        });
        let (address, serving) = (listener.local_addr()?, Arc::clone(&shared));
        listener.set_nonblocking(true)?;
        thread::spawn(move || {
            while !serving.has_ended.load(Relaxed) {
                match (listener.accept(), Arc::clone(&serving)) {
                    (Ok((client, _)), shared) => _ = thread::spawn(move || shared.talk(client)),
                    (Err(_), _) => thread::sleep(Duration::from_millis(2)),
                }
            }
        });
        Ok(S3 { dir: dir.to_owned(), address, shared, versitygw, minio })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// See [`flags`].
    pub fn flags(&self) -> anyhow::Result<(Vec<String>, String)> {
        flags(&self.dir, self.address)
    }

    /// The file with the key that [`flags`] names.
    pub fn key_file(&self) -> PathBuf {
        self.dir.join(KEY_FILE)
    }

    /// A client for a bucket of the MinIO behind it.
    pub fn client(&self, bucket: &'static str) -> anyhow::Result<Client> {
        Ok(Client { server: self.minio.as_ref().context("the server is not MinIO")?.address, bucket })
    }

    /// Holds the requests that have this method, and `part` in their path.
    pub fn hold(&self, method: &'static str, part: &'static str) -> Hold {
        let held = Arc::new(HeldRequests { method, part, is_reached: false.into() });
        *self.shared.hold.lock() = Arc::downgrade(&held);
        Hold(held)
    }

    /// Lets new requests pass. Those that are held keep waiting.
    pub fn hold_no_more(&self) {
        *self.shared.hold.lock() = Weak::new();
    }

    /// The traffic since the last call.
    pub fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.shared.traffic.lock())
    }

    /// Begins a fault, or ends it.
    pub fn set_fault(&self, fault: Option<Fault>) {
        *self.shared.fault.lock() = fault;
    }

    /// The number of GETs that read file data from blobs.
    pub fn gets(&self) -> u64 {
        self.shared.gets.load(Relaxed)
    }

    /// The number of requests that have met a fault.
    pub fn faulted(&self) -> u64 {
        self.shared.faulted.load(Relaxed)
    }

    /// The directory with the files of the objects.
    pub fn prefix(&self) -> PathBuf {
        self.shared.objects.join(BUCKET).join("prefix")
    }

    /// The files of all blobs with file data.
    pub fn blobs(&self) -> anyhow::Result<Vec<PathBuf>> {
        let (mut blobs, mut pending) = (Vec::new(), vec![self.prefix()]);
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
            } else if fs::read(&path)
                .is_ok_and(|bytes| bytes.ends_with(b"HFBLOB01") || bytes.ends_with(b"HFBLOB02"))
            {
                blobs.push(path);
            }
        }
        Ok(blobs)
    }
}

/// Whether a range is longer than the headers and footers by which the leader looks for objects.
fn reads_data(range: &str) -> bool {
    let ends = range.trim().strip_prefix("bytes=").and_then(|ends| ends.split_once('-'));
    let length = ends.and_then(|(first, last)| last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?));
    length.is_some_and(|length| length >= 32)
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Relaxed);
    }
}

impl Shared {
    fn fault(&self) -> Option<Fault> {
        *self.fault.lock()
    }

    fn wait_if_held(&self, request: &Request) {
        let hold = self.hold.lock().clone();
        let applies =
            |held: &Arc<HeldRequests>| request.method == held.method && request.path.contains(held.part);
        let Some(held) = hold.upgrade().filter(applies) else { return };
        held.is_reached.store(true, Relaxed);
        drop(held);
        while hold.strong_count() > 0 {
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn count(&self, requests: u64, uploaded: &[u8], downloaded: &[u8]) {
        let mut traffic = self.traffic.lock();
        traffic.requests += requests;
        traffic.uploaded += uploaded.len() as u64;
        traffic.downloaded += downloaded.len() as u64;
    }

    /// Serves one connection.
    fn talk(&self, mut client: TcpStream) -> std::io::Result<()> {
        client.set_nodelay(true)?;
        let mut reader = BufReader::new(client.try_clone()?);
        while let Some(request) =
            Request::read(&mut reader, &mut client)?.filter(|_| !self.has_ended.load(Relaxed))
        {
            self.count(1, &request.body, &[]);
            self.wait_if_held(&request);
            let number = self.requests.fetch_add(1, Relaxed) as usize;
            let fault = match self.fault() {
                Some(Fault::EveryTwentieth) => {
                    number.is_multiple_of(20).then(|| FLAKY[number / 20 % FLAKY.len()])
                }
                fault => fault,
            };
            let fault = fault.filter(|fault| match fault {
                Fault::ReadOnly => request.method != "GET",
                Fault::BrokenBlobs => request.reads_blob(&self.objects),
                Fault::Broken(files) => {
                    request.method == "GET" && files.iter().any(|file| request.names(file))
                }
                Fault::Full => request.method == "PUT",
                Fault::FullWhile(file) => request.method == "PUT" && file.exists(),
                Fault::Held(file) => request.method == "DELETE" && request.names(file),
                _ => true,
            });

            self.gets.fetch_add(request.header("range").is_some_and(reads_data).into(), Relaxed);
            self.faulted.fetch_add(fault.is_some().into(), Relaxed);
            while fault == Some(Fault::Hang) && self.fault() == fault && !self.has_ended.load(Relaxed) {
                thread::sleep(Duration::from_millis(20));
            }
            let answer = match (fault, self.upstream) {
                (Some(Fault::Outage | Fault::Hang), _) => break,
                (Some(Fault::NoBlobs), _) if request.body.starts_with(b"HFBLOB") => break,
                (Some(Fault::ReadOnly | Fault::Held(_)), _) => error(403, "AccessDenied"),
                (Some(Fault::Full | Fault::FullWhile(_)), _) => error(403, "QuotaExceeded"),
                (Some(Fault::BrokenBlobs | Fault::Broken(_)), _) => error(500, "InternalError"),
                (Some(Fault::Refused(status, code)), _) => error(status, code),
                (_, Some(upstream)) => request.forward(upstream)?,
                (_, None) => request.answer_from(&self.objects)?,
            };
            self.count(0, &[], &answer);
            if fault == Some(Fault::Truncate) {
                return client.write_all(&answer[..answer.len() - 3]);
            }
            client.write_all(&answer)?;
        }
        Ok(())
    }
}
