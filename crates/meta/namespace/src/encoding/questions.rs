//! The binary encoding of queries and answers between a client and the metadata service, as
//! docs/FORMATS/metadata-protocol.md specifies it. These messages are never stored on disk.

use alloc::vec::Vec;
use types::VolumeOptions;

use super::{VERSION, first_version, versioned_bytes};
use crate::lease::{LeaseRequest, LeaseResponse};
use crate::query::{Answer, DirEntry, DiskRow, FragmentedWindow, MapSegment, Query, QuotaInfo, VolumeInfo};
use crate::wire::{DecodeError, Reader, Wire, wire_enum, wire_struct};

/// Encodes a query.
pub fn encode_query(query: &Query) -> Vec<u8> {
    versioned_bytes(VERSION, query)
}

/// Decodes what [`encode_query`] wrote.
///
/// # Errors
/// The bytes are malformed or have an unknown version. List lengths are checked against the input, so a forged length
/// cannot cause a large allocation.
pub fn decode_query(bytes: &[u8]) -> Result<Query, DecodeError> {
    first_version(bytes)?.whole()
}

/// Encodes an answer.
pub fn encode_answer(answer: &Answer) -> Vec<u8> {
    versioned_bytes(VERSION, answer)
}

/// Reads what [`encode_answer`] wrote.
///
/// # Errors
/// As [`decode_query`].
pub fn decode_answer(bytes: &[u8]) -> Result<Answer, DecodeError> {
    first_version(bytes)?.whole()
}

/// Encodes a lease request.
pub fn encode_lease_request(request: &LeaseRequest) -> Vec<u8> {
    versioned_bytes(VERSION, request)
}

/// Reads what [`encode_lease_request`] wrote.
///
/// # Errors
/// As [`decode_query`].
pub fn decode_lease_request(bytes: &[u8]) -> Result<LeaseRequest, DecodeError> {
    first_version(bytes)?.whole()
}

/// Encodes the response to a lease request.
pub fn encode_lease_response(response: &LeaseResponse) -> Vec<u8> {
    versioned_bytes(VERSION, response)
}

/// Reads what [`encode_lease_response`] wrote.
///
/// # Errors
/// As [`decode_query`].
pub fn decode_lease_response(bytes: &[u8]) -> Result<LeaseResponse, DecodeError> {
    first_version(bytes)?.whole()
}

wire_struct!(DirEntry { cookie, ino, kind, name, attr });
wire_struct!(MapSegment { start, len, data });

wire_struct!(DiskRow { disk, bytes, retired });
wire_struct!(QuotaInfo { dir, outer, limit_bytes, limit_inodes, used_bytes, inodes, state });
wire_struct!(FragmentedWindow { ino, start, end, bytes, needless_rows, waste, frees });

impl Wire for VolumeInfo {
    fn write(&self, out: &mut Vec<u8>) {
        let VolumeInfo { id, name, limit, limit_inodes, used, leaving, dead, inodes, counting, options } =
            self;
        id.write(out);
        name.write(out);
        for number in [limit, limit_inodes, used, leaving, dead, inodes] {
            number.write(out);
        }
        counting.write(out);
        (!options.is_default()).then(|| options.clone()).write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<VolumeInfo, DecodeError> {
        Ok(VolumeInfo {
            id: Wire::read(from)?,
            name: Wire::read(from)?,
            limit: Wire::read(from)?,
            limit_inodes: Wire::read(from)?,
            used: Wire::read(from)?,
            leaving: Wire::read(from)?,
            dead: Wire::read(from)?,
            inodes: Wire::read(from)?,
            counting: Wire::read(from)?,
            options: Option::<VolumeOptions>::read(from)?.unwrap_or_default(),
        })
    }
}

wire_enum!(Query {
    1 => Lookup { volume, parent, name },
    2 => GetAttr { volume, ino },
    3 => Parent { volume, ino },
    4 => ReadDir { volume, ino, after, max, attrs },
    5 => ReadLink { volume, ino },
    6 => GetXattr { volume, ino, name },
    7 => ListXattr { volume, ino },
    8 => Map { volume, ino, start, end, max },
    9 => Path { volume, ino },
    10 => PathEnd { volume, ino, max },
    11 => Quotas { volume, after, max },
    12 => QuotasOf { volume, ino },
    13 => Scattered { volume, ino, start, look },
    14 => LookupMany { volume, parent, names, xattr },
    20 => VolumeByName { name },
    21 => Volume { volume },
    22 => Volumes,
    23 => VolumesAfter { after, max },
    24 => Sessions { volume },
    25 => NextSession { volume },
    26 => Pinned { volume, session, after, max },
    27 => TestLock { volume, ino, session, owner, range },
    28 => Locks { volume, after, max },
    29 => LockRows { volume, ino },
    30 => Groups,
    31 => Disks,
    32 => DeadExtents { volume, max },
    33 => Garbage { ids },
    34 => ExtentRows { ids },
        35 => Placement(query),
    36 => Snapshots(query),
    40 => Rows { from, to, max },
    41 => RowsAt { keys },
    42 => Time,
});

wire_enum!(Answer {
    0 => Failed(errno),
    1 => Attr(attr),
    2 => Parent(ino),
    3 => Entries(entries),
    4 => Bytes(bytes),
    5 => Names(names),
    6 => Inline { bytes, attr },
    7 => Map { prefix, segments, attr },
    8 => PathEnd { path, above },
    9 => Quotas(quotas),
    10 => Scattered { windows, next },
    11 => Found(found),
    20 => Volume(volume),
    21 => Volumes(volumes),
    22 => Sessions(sessions),
    23 => NextSession(session),
    24 => Inodes(inodes),
    25 => Locks(locks),
    30 => Groups(groups),
    31 => Disks(disks),
    32 => Extents(extents),
    33 => Garbage(ids),
        35 => Placement(answer),
    36 => Snapshots(answer),
    40 => Rows(rows),
    41 => Time(time),
});

#[cfg(test)]
mod tests;
