//! *Seals* data into an extent: compresses, encrypts and checksums it, and tries placement groups until one
//! stores it.

use std::convert::Infallible;
use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use codec::VolumeKey;
use device::IoBuf;
use namespace::ExtentRow;
use types::{Codec, Compression, EXTENT_MAX, ExtentId, GroupId, LayoutId, PathPolicy};

use super::put::{Fragment, Sealing, Unsealed};
use super::{Extents, InFlight, SealError};

/// The inputs for encoding one extent, owned so that another thread can do the work.
struct Encoder {
    id: ExtentId,
    len: usize,
    policy: PathPolicy,
    compression: Compression,
    key: Option<VolumeKey>,
}

impl Encoder {
    /// Compresses and encrypts the plaintext. Returns the extent's row, still without a placement group, and
    /// its stored bytes.
    fn encode(&self, plaintext: &IoBuf) -> (ExtentRow, Fragment) {
        process::simulate_work(self.len);
        let (codec, stored, stored_len) =
            match codec::encode(self.compression, self.key.as_ref(), &plaintext[..self.len]) {
                Some(encoded) => (encoded.codec, IoBuf::from_bytes(&encoded.stored), encoded.stored.len()),
                None => (Codec::PLAIN, plaintext.clone(), self.len),
            };
        let block_crcs = block_crcs(&stored);
        let row = ExtentRow {
            id: self.id,
            group: GroupId(0),
            layout: LayoutId(0),
            codec: codec.labeled(self.policy.redundancy).with_class(self.policy.device_class),
            plain_len: self.len as u32,
            stored_len: stored_len as u32,
            content_crc: content_crc(&block_crcs),
            blob: None,
            packed: None,
        };
        (row, (stored, block_crcs))
    }
}

impl Extents {
    /// Stores `plaintext` as a new extent. On return it is durable on every present slot of one placement
    /// group, and may be committed.
    ///
    /// If a disk fails, another group with all its disks takes the extent. If there is none, the failed disk
    /// is first reported and dropped from its groups. While a transient fault keeps all groups from taking it,
    /// this waits. The ID stays in flight until it is passed to [`Extents::committed`] or
    /// [`Extents::abandoned`]. On an error, or if the future is dropped, the ID is abandoned and any stored
    /// fragments are garbage.
    pub async fn seal(&self, plaintext: &[u8]) -> Result<ExtentRow, SealError> {
        self.seal_as(PathPolicy::INHERIT, plaintext).await
    }

    /// As [`Extents::seal`], for a file with this policy.
    pub async fn seal_as(&self, policy: PathPolicy, plaintext: &[u8]) -> Result<ExtentRow, SealError> {
        self.seal_buffer(policy, &IoBuf::from_bytes(plaintext), plaintext.len()).await
    }

    /// As [`Extents::seal`], without a copy: all slots share `buffer`, which has `len` bytes of plaintext, padded with zeros to a
    /// whole block.
    #[border::boxed]
    pub(crate) async fn seal_buffer(
        &self,
        policy: PathPolicy,
        buffer: &IoBuf,
        len: usize,
    ) -> Result<ExtentRow, SealError> {
        let buffer = buffer.clone();
        let Ok(sealed) = self.seal_from(policy, len, move || Ok::<_, Infallible>(buffer)).await;
        sealed.map(|(row, _)| row)
    }

    /// Like [`Extents::seal`], for the `len` bytes that `source` returns, zero-padded to a whole block.
    /// `source` runs on the encoding thread. The plaintext is returned too, and the outer error comes from
    /// `source`.
    ///
    /// The ID is allocated at the first poll, so that the extents of a stream are numbered in file order.
    pub async fn seal_from<E: Send + 'static>(
        &self,
        policy: PathPolicy,
        len: usize,
        source: impl FnOnce() -> Result<IoBuf, E> + Send + 'static,
    ) -> Result<Result<(ExtentRow, IoBuf), SealError>, E> {
        let encoder = match self.encoder(policy, len) {
            Ok(encoder) => encoder,
            Err(error) => return Ok(Err(error)),
        };
        let in_flight = InFlight { extents: self, counter: encoder.id.counter };
        let encode = move || source().map(|plaintext| (encoder.encode(&plaintext), plaintext));
        let ((row, copy), plaintext) = self.compute(len, encode).await?;
        let stored = self.store(policy, Sealing { row, copy, shards: None, in_flight }).await;
        Ok(stored.map(|row| (row, plaintext)))
    }

    fn encoder(&self, policy: PathPolicy, len: usize) -> Result<Encoder, SealError> {
        if !(1..=EXTENT_MAX).contains(&(len as u64)) {
            return Err(SealError::Length(len));
        }
        let (compression, is_encrypted) = {
            let options = &self.followed.borrow().options;
            (policy.compression.unwrap_or(options.compression), options.is_encrypted())
        };
        let key = is_encrypted.then(|| self.key().cloned().ok_or(SealError::NoKey)).transpose()?;
        Ok(Encoder { id: self.next_id().ok_or(SealError::NoIds)?, len, policy, compression, key })
    }

    #[border::boxed]
    async fn store(&self, policy: PathPolicy, mut sealing: Sealing<'_>) -> Result<ExtentRow, SealError> {
        loop {
            let seen = self.seen_for(policy.labels());
            let Err(Unsealed { error, passes, lost }) = self.put_in_a_group(&seen, &mut sealing).await else {
                std::mem::forget(sealing.in_flight);
                return Ok(sealing.row);
            };
            if !lost.is_empty() {
                self.placement.lost(lost).await;
            }
            let again = match passes {
                true => self.changed(&seen).await,
                false => {
                    let now = self.seen_for(seen.labels);
                    !Arc::ptr_eq(&seen.groups, &now.groups) || seen.wanted != now.wanted
                }
            };
            if !again {
                return Err(error);
            }
        }
    }
}
