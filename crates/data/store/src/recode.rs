//! Reconstructs a fragment from fragments in other stores: a lost erasure-coded shard from the remaining
//! shards, or a fragment of one redundancy scheme from those of another. Both operate on the stored bytes, so
//! they need no encryption keys.

use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use device::{Bytes, IoBuf, IoClass, IoError, IoVec};
use erasure::{Matrix, SHARDS_MAX};
use futures_util::future::join_all;
use types::{Epoch, FragmentId, FragmentKind};

use crate::fetch::FetchError;
use crate::fragments::{FragmentStore, Put, ReadError};

/// A fragment, and a store that may have it.
pub type Source = (Arc<dyn FragmentStore>, FragmentId);

/// A request for a store to reconstruct a fragment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Recode {
    /// The ID of the fragment to produce. It specifies either a whole copy, or an erasure code and a shard
    /// number.
    pub id: FragmentId,
    /// The epoch of the fragment's placement group.
    pub epoch: Epoch,
    /// The stored length of the whole extent. If the extent has no metadata row, the total length of its data
    /// shards.
    pub stored_len: u32,
    /// The expected checksum from the extent's metadata row. `None` accepts any content that the sources have
    /// verified.
    pub content_crc: Option<u32>,
    /// Whether to overwrite an existing fragment; see [`FragmentStore::replace`].
    pub replaces: bool,
}

/// Encodes an extent's stored bytes into the copies or shards of `kind` with the given `indexes`.
///
/// # Panics
///
/// If `stored` is empty, or a shard number is out of range.
pub fn fragments_of(stored: &[u8], kind: FragmentKind, indexes: &[usize]) -> Vec<IoBuf> {
    if kind == FragmentKind::Data {
        return vec![IoBuf::from_bytes(stored); indexes.len()];
    }
    let (needed, len) = (usize::from(kind.needed()), kind.len_for(stored.len() as u32) as usize);
    let padded = |index: usize| match stored.chunks(len).nth(index).unwrap_or_default() {
        whole if whole.len() == len => IoBuf::from_bytes(whole),
        part => {
            let mut shard = IoBuf::zeroed(len);
            shard[..part.len()].copy_from_slice(part);
            shard
        }
    };
    let data: Vec<IoBuf> = (0..needed).map(padded).collect();
    let mut shards: Vec<IoBuf> =
        indexes.iter().map(|index| data.get(*index).cloned().unwrap_or_else(|| IoBuf::zeroed(len))).collect();
    let parity = indexes.iter().zip(&mut shards).filter(|(index, _)| **index >= needed);
    let (wanted, mut outputs): (Vec<usize>, Vec<&mut [u8]>) =
        parity.map(|(index, shard)| (*index, &mut shard[..])).unzip();
    let inputs: Vec<&[u8]> = data.iter().map(|shard| &shard[..]).collect();
    Matrix::new(&(0..needed).collect::<Vec<_>>(), &wanted).apply(&inputs, &mut outputs);
    shards
}

/// Reassembles an extent's stored bytes from the first `sources` that yield the expected checksum. There must
/// be at least one source, and all must be of the same kind.
///
/// # Errors
///
/// Fails if too few sources can be read. The error is `Gone` if an unavailable store may have another
/// fragment, and `NotFound` only if no source had a different error.
pub async fn assemble(sources: &[Source], stored_len: u32, crc: Option<u32>) -> Result<Vec<u8>, FetchError> {
    assemble_as(IoClass::Read, sources, stored_len, crc).await
}

/// As [`assemble`], with [`FragmentStore::read_background`].
pub async fn assemble_in_background(
    sources: &[Source],
    stored_len: u32,
    crc: Option<u32>,
) -> Result<Vec<u8>, FetchError> {
    assemble_as(IoClass::Background, sources, stored_len, crc).await
}

async fn assemble_as(
    class: IoClass,
    sources: &[Source],
    stored_len: u32,
    crc: Option<u32>,
) -> Result<Vec<u8>, FetchError> {
    let Some((_, first)) = sources.first() else { return Err(FetchError::Read(IoError::Gone.into())) };
    let (needed, len) = (usize::from(first.kind.needed()), first.kind.len_for(stored_len));
    let number = |id: &FragmentId| if needed == 1 { 0 } else { usize::from(id.index) };
    let mut left: Vec<&Source> =
        sources.iter().filter(|(_, id)| id.kind == first.kind && number(id) < SHARDS_MAX).collect();
    let (mut shards, mut error) =
        (Vec::<(usize, Bytes)>::new(), FetchError::Read(ReadError::NotFound(*first)));
    let is_right = |stored: &[u8]| crc.is_none_or(|crc| content_crc(&block_crcs(stored)) == crc);
    while shards.len() < needed {
        let mut taken: Vec<usize> = shards.iter().map(|(index, _)| *index).collect();
        let is_wanted = |(_, id): &mut &Source| {
            let is_wanted = taken.len() < needed && !taken.contains(&number(id));
            taken.extend(is_wanted.then(|| number(id)));
            is_wanted
        };
        let round: Vec<&Source> = left.extract_if(.., is_wanted).collect();
        if round.is_empty() {
            return Err(error);
        }
        for (read, (_, id)) in
            join_all(round.iter().map(|source| read(source, len, class))).await.into_iter().zip(round)
        {
            match read {
                Ok(bytes) => shards.push((number(id), bytes)),
                Err(other) => error = worse(error, other),
            }
        }
    }
    if first.kind == FragmentKind::Data && is_right(&shards[0].1) {
        return Ok(shards[0].1.to_vec());
    }
    if let Some(stored) = Some(decode(&shards, stored_len)).filter(|stored| is_right(stored)) {
        return Ok(stored);
    }
    // The extent's checksum is wrong, so some fragment passed its own checksums but has wrong content. Try
    // each spare fragment in place of each selected one.
    error = worse(error, FetchError::OtherContent(*first));
    for source in left {
        let mut spare = match read(source, len, class).await {
            Ok(bytes) => (number(&source.1), bytes),
            Err(other) => {
                error = worse(error, other);
                continue;
            }
        };
        let twin = shards.iter().position(|(index, _)| *index == spare.0);
        for at in (0..needed).filter(|at| twin.is_none_or(|twin| twin == *at)) {
            std::mem::swap(&mut shards[at], &mut spare);
            if let Some(stored) = Some(decode(&shards, stored_len)).filter(|stored| is_right(stored)) {
                return Ok(stored);
            }
            std::mem::swap(&mut shards[at], &mut spare);
        }
    }
    Err(error)
}

fn worse(one: FetchError, other: FetchError) -> FetchError {
    let rank = |error: &FetchError| match error {
        FetchError::Read(ReadError::NotFound(_)) => 0,
        FetchError::Read(ReadError::Io(IoError::Gone)) => 2,
        _ => 1,
    };
    std::cmp::max_by_key(other, one, rank)
}

async fn read((store, id): &Source, len: u32, class: IoClass) -> Result<Bytes, FetchError> {
    let read = match class {
        IoClass::Background => store.read_background(*id, 0..len),
        _ => store.read(*id, 0..len),
    };
    let verified = read.await.map_err(FetchError::Read)?;
    verified.into_bytes().filter(|bytes| bytes.len() == len as usize).ok_or(FetchError::OtherContent(*id))
}

/// Decodes an extent's stored bytes from one copy, or from as many distinct shards as the code has data
/// shards.
fn decode(shards: &[(usize, Bytes)], stored_len: u32) -> Vec<u8> {
    let (have, inputs): (Vec<usize>, Vec<&[u8]>) =
        shards.iter().map(|(index, bytes)| (*index, &bytes[..])).unzip();
    let (mut stored, mut lost) = (vec![0; inputs.len() * inputs[0].len()], (Vec::new(), Vec::new()));
    for (index, place) in stored.chunks_mut(inputs[0].len()).enumerate() {
        match have.iter().position(|have| *have == index) {
            Some(at) => place.copy_from_slice(inputs[at]),
            None => lost.extend([(index, place)]),
        }
    }
    Matrix::new(&have, &lost.0).apply(&inputs, &mut lost.1);
    stored.truncate(stored_len as usize);
    stored
}

/// Computes a fragment in this process, and puts it into a store.
pub async fn recode_through<S: FragmentStore + ?Sized>(
    to: Arc<S>,
    recode: Recode,
    from: Vec<Source>,
) -> Result<(), FetchError> {
    let (put, data) = compute(recode, from).await?;
    let put = match recode.replaces {
        true => to.replace(put, data).await,
        false => to.put_checksummed(put, data).await.map(drop),
    };
    put.map_err(FetchError::Put)
}

/// Computes and checksums a fragment.
pub(crate) async fn compute(recode: Recode, from: Vec<Source>) -> Result<(Put, IoVec), FetchError> {
    let Recode { id, epoch, stored_len, .. } = recode;
    let stored = assemble_in_background(&from, stored_len, recode.content_crc).await?;
    let data = fragments_of(&stored, id.kind, &[id.index.into()]);
    let block_crcs = block_crcs(&data[0]);
    let put = Put {
        id,
        epoch,
        stored_len: id.kind.len_for(stored_len),
        content_crc: content_crc(&block_crcs),
        block_crcs,
    };
    Ok((put, data))
}
