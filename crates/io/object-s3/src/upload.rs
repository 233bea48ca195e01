//! PUT, and the proof that the store has the bytes that were sent.
//!
//! Every upload carries `Content-MD5`, the one checksum that all common stores accept. It counts as verified if the ETag is that
//! MD5, or if it has another ETag and the store has refused a probe with a wrong MD5. Otherwise the object is read back.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use aws_sdk_s3::operation::put_object::PutObjectOutput;
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::ObjectLockMode;
use bytes::Bytes;
use md5::{Digest, Md5};
use object::ObjectError;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use types::Nanos;

use crate::Inner;
use crate::errors::{Action, Cause, Failure};
use crate::locks::lock_date;
use crate::progress::{Progress, SILENCE_MAX};
use crate::retry::Repeat;

/// Progress is visible only where bytes enter the connection. Up to this many may then wait in the socket's send buffer and in
/// the buffers of a proxy, and an upload gets the time that they need at [`DRAIN_BYTES_PER_SECOND`].
const BUFFERED_MAX: usize = 8 << 20;
const DRAIN_BYTES_PER_SECOND: usize = 128 << 10;

/// How often that time is doubled for a link that turns out to be slower.
const DOUBLINGS_MAX: u32 = 4;

/// Larger objects are hashed on another thread.
const HASHED_INLINE_MAX: usize = 256 << 10;

/// The bytes that are read back with one request.
const READ_BACK: usize = 4 << 20;

pub(crate) static PROBE: Bytes = Bytes::from_static(b"written by Holdfast to test the store");

/// What earlier uploads have shown.
#[derive(Default)]
pub(crate) struct Uploads {
    doublings: AtomicU32,
    store_checks: OnceCell<bool>,
}

pub(crate) fn md5(bytes: &[u8]) -> [u8; 16] {
    Md5::digest(bytes).into()
}

impl Inner {
    pub(crate) async fn put(
        &self,
        key: &str,
        bytes: Bytes,
        repeat: Repeat,
        until: Option<Nanos>,
    ) -> Result<(), ObjectError> {
        let digest = if bytes.len() <= HASHED_INLINE_MAX {
            md5(&bytes)
        } else {
            let bytes = bytes.clone();
            let hashed = tokio::task::spawn_blocking(move || md5(&bytes)).await;
            hashed.map_err(|_| ObjectError::Unavailable("the process is stopping".into()))?
        };
        let attempt = || async {
            let tag = self.send(key, &bytes, digest, until).await?.e_tag.unwrap_or_default();
            let is_md5 = tag.trim_matches('"').eq_ignore_ascii_case(&hex::encode(digest));
            // An answer without an ETag may be the page of a proxy that has not passed the upload on.
            if is_md5 || (!tag.is_empty() && self.store_checks().await) {
                return Ok(());
            }
            self.read_back(key, &bytes).await
        };
        self.retrying(repeat, attempt).await.map_err(|failure| failure.error)
    }

    /// One attempt, which locks the object if `until` is given.
    pub(crate) async fn send(
        &self,
        key: &str,
        bytes: &Bytes,
        digest: [u8; 16],
        until: Option<Nanos>,
    ) -> Result<PutObjectOutput, Failure> {
        let _turn = match &self.bandwidth {
            Some(bandwidth) => bandwidth.turn(bytes.len()).await,
            None => None,
        };
        let (len, progress, began) = (bytes.len(), Progress::new(), Instant::now());
        let request = self.client.put_object().bucket(self.bucket()).key(key).content_length(len as i64);
        let request = request.content_md5(aws_smithy_types::base64::encode(digest));
        let request = request.set_object_lock_mode(until.map(|_| ObjectLockMode::Compliance));
        let request = request.set_object_lock_retain_until_date(until.map(lock_date));
        let request =
            request.body(ByteStream::from_body_1_x(progress.body(bytes.clone(), self.bandwidth.clone())));
        // The signature covers the MD5, which spares a second hash of the body.
        let request = request.customize().disable_payload_signing();

        let drain = Duration::from_secs((len.min(BUFFERED_MAX) / DRAIN_BYTES_PER_SECOND) as u64);
        let doublings = self.uploads.doublings.load(Ordering::Relaxed);
        let patience = SILENCE_MAX + drain * (1 << doublings);
        let adapt = |doublings: u32| {
            if !drain.is_zero() {
                self.uploads.doublings.store(doublings.min(DOUBLINGS_MAX), Ordering::Relaxed);
            }
        };
        match progress.watch(patience, request.send()).await {
            Ok(Ok(answer)) => {
                if began.elapsed() < drain {
                    adapt(0);
                }
                Ok(answer)
            }
            Ok(Err(error)) => {
                Err(self.explain(if until.is_some() { Action::Lock } else { Action::Put }, &error))
            }
            Err(0) => Err(self.server.silent()),
            Err(taken) => {
                adapt(doublings + 1);
                let (server, seconds) = (&self.server.name, patience.as_secs());
                let why = if taken < len {
                    format!(
                        "an upload to {server} made no progress for {seconds} s, after {taken} of {len} bytes"
                    )
                } else {
                    format!(
                        "{server} did not confirm an upload of {len} bytes within {seconds} s of the last byte"
                    )
                };
                Err(Failure::stalled(format!("{why}; check the network and the server"), patience))
            }
        }
    }

    /// Uploads a probe with a wrong MD5, and returns whether the store has refused it for that reason.
    pub(crate) async fn refuses_wrong_checksum(&self, key: &str) -> Result<bool, Failure> {
        let attempt = || async {
            match self.send(key, &PROBE, md5(b"other bytes"), None).await {
                Err(failure) if failure.cause == Cause::WrongChecksum => Ok(true),
                sent => sent.map(|_| false),
            }
        };
        self.retrying(Repeat::Always, attempt).await
    }

    /// Whether the store is known to check `Content-MD5`. The first call finds out.
    async fn store_checks(&self) -> bool {
        let probe = || async {
            let key = self.key(&format!("check/{}", uuid::Uuid::new_v4()));
            match self.refuses_wrong_checksum(&key).await {
                Ok(true) => Ok(true),
                Ok(false) => {
                    tracing::warn!("the store does not check uploads, so each one is read back");
                    // A leftover probe is a few bytes that nothing refers to.
                    _ = self.delete(&key, None).await;
                    Ok(false)
                }
                Err(failure) if failure.cause == Cause::Lasting => Ok(false),
                Err(failure) => Err(failure),
            }
        };
        self.uploads.store_checks.get_or_try_init(probe).await.is_ok_and(|checks| *checks)
    }

    async fn read_back(&self, key: &str, bytes: &[u8]) -> Result<(), Failure> {
        for (start, sent) in (0..).step_by(READ_BACK).zip(bytes.chunks(READ_BACK)) {
            match self.get(key, None, Some(start..start + sent.len() as u64)).await {
                Ok(found) if found == sent => {}
                Err(ObjectError::Unavailable(why)) => return Err(Failure::new(Cause::Lasting, why)),
                Ok(_) | Err(_) => {
                    let why = format!("{} does not return an object as it was written", self.server.name);
                    return Err(Failure::new(Cause::Uncertain, why));
                }
            }
        }
        Ok(())
    }
}
