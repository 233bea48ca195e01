//! Merges reads of neighboring blocks into vectored reads. Each caller keeps its own buffer, so nothing is copied.

use crate::file_disk::MAX_IO;
use crate::oneshot::promise;
use crate::request::{Request, Waiter};
use crate::{IoBuf, IoError};

/// A gap of up to this many bytes is read and thrown away, which is cheaper than another operation.
const GAP_MAX: u64 = 16 << 10;

/// Merges nearby reads into fewer requests, sorted by offset. All reads must have the same priority class.
pub(crate) fn merged(mut reads: Vec<Request>) -> Vec<Request> {
    reads.sort_by_key(|read| read.at);
    let mut merged: Vec<Request> = Vec::with_capacity(reads.len());
    for read in reads {
        let Some(last) = merged.last_mut() else {
            merged.push(read);
            continue;
        };
        let (end, fits) = (last.at + last.len, read.at + read.len - last.at <= u64::from(MAX_IO));
        match read.at.checked_sub(end).filter(|gap| *gap <= GAP_MAX && fits) {
            Some(gap) => {
                if gap > 0 {
                    let (nobody, filler) = (vec![promise().0], IoBuf::for_overwrite(gap as usize));
                    append(last, Request::new(Waiter::Read(nobody), end, vec![filler], read.class));
                }
                append(last, read);
            }
            None => merged.push(read),
        }
    }
    merged
}

fn append(first: &mut Request, next: Request) {
    let (Waiter::Read(promises), Waiter::Read(more)) = (&mut first.waiter, next.waiter) else {
        unreachable!("only reads are merged");
    };
    promises.extend(more);
    first.bufs.extend(next.bufs);
    first.len += next.len;
}

/// Returns whether a request is a failed merged read. Its parts are then retried separately (see [`split`]),
/// so that a bad sector fails only the read that covers it.
pub(crate) fn is_to_be_split(request: &Request, result: &Result<(), IoError>) -> bool {
    matches!((&request.waiter, result), (Waiter::Read(parts), Err(IoError::Failed { .. })) if parts.len() > 1)
}

/// Splits a merged read back into its individual reads.
pub(crate) fn split(request: Request) -> Vec<Request> {
    let Request { waiter: Waiter::Read(promises), mut at, bufs, class, .. } = request else {
        unreachable!("only reads are merged");
    };
    let part = |(promise, buf)| {
        let part = Request::new(Waiter::Read(vec![promise]), at, vec![buf], class);
        at += part.len;
        part
    };
    promises.into_iter().zip(bufs).map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::merged;
    use crate::oneshot::promise;
    use crate::request::{Request, Waiter};
    use crate::{IoBuf, IoClass};

    #[test]
    fn neighbors_are_merged_up_to_the_longest_operation() {
        let read = |(block, blocks): (u64, usize)| {
            let bufs = vec![IoBuf::zeroed(blocks * 4096)];
            Request::new(Waiter::Read(vec![promise().0]), block * 4096, bufs, IoClass::Read)
        };
        let reads = [(7, 1), (0, 1), (1, 2), (13, 1), (13, 1), (100, 256), (356, 256), (612, 1)];
        let found: Vec<_> = merged(reads.map(read).into())
            .iter()
            .map(|request| (request.at / 4096, request.len / 4096, request.bufs.len()))
            .collect();
        assert_eq!(found, [(0, 8, 4), (13, 1, 1), (13, 1, 1), (100, 512, 2), (612, 1, 1)]);
    }
}
