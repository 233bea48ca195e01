//! Reads many ranges at once, so that those of one disk share a call, and those of one blob a GET.

use std::ops::Range;

use device::Bytes;
use futures_util::future::{join_all, join3};
use namespace::ExtentRow;
use store::Reader;

use super::copies::{Wanted, read_copies};
use super::{Delivery, frames_of, stored_of};
use crate::bucket::readers;
use crate::placement::find_group;
use crate::{Access, Extents, ReadExtentError};

impl Extents {
    /// Reads many ranges of plaintext, and returns one result for each, verified as by [`Extents::read`]. It tries every copy,
    /// but does not wait for absent disks or for the bucket; use [`Extents::read_following`] for a range that fails.
    ///
    /// Results may share their buffers. The caller limits the total size, and polls the future promptly: a delay counts as
    /// the latency of a disk. Dropping the future is safe.
    pub async fn read_ranges(
        &self,
        ranges: &[(ExtentRow, Range<u32>)],
        access: Access,
    ) -> Vec<Result<Bytes, ReadExtentError>> {
        self.read_ranges_as(ranges, access, Delivery::Decoded).await
    }

    #[border::boxed]
    pub(super) async fn read_ranges_as(
        &self,
        ranges: &[(ExtentRow, Range<u32>)],
        access: Access,
        delivery: Delivery,
    ) -> Vec<Result<Bytes, ReadExtentError>> {
        let groups = self.placement.groups();
        // Each list has positions in `ranges`.
        let (mut in_copies, mut in_bucket, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let holders: Vec<ExtentRow> = ranges.iter().map(|(row, _)| row.holder()).collect();
        let mut wanted = Vec::new();
        for (at, (row, range)) in ranges.iter().enumerate() {
            match (frames_of(row, range), find_group(&groups, row.group)) {
                (Ok(_), _) if row.is_offloaded() => in_bucket.push(at),
                (Ok(frames), Some(group)) if !group.redundancy().is_coded() => {
                    wanted.push(Wanted::new(group, &holders[at], stored_of(row, &frames, range)));
                    in_copies.push((at, frames));
                }
                _ => others.push(at),
            }
        }
        let blob_rows: Vec<&ExtentRow> = in_bucket.iter().map(|at| &holders[*at]).collect();
        let read_blob =
            |(at, reader): (&usize, Reader)| self.read_blob(&ranges[*at].0, &ranges[*at].1, reader, delivery);
        let read_other =
            |at: &usize| self.read_now(&groups, &ranges[*at].0, &ranges[*at].1, access, delivery);
        let (_, from_bucket, from_others) = join3(
            read_copies(self.caller(access), &mut wanted),
            join_all(in_bucket.iter().zip(readers(&blob_rows)).map(read_blob)),
            join_all(others.iter().map(read_other)),
        )
        .await;

        let mut results = Vec::with_capacity(ranges.len());
        for ((at, frames), wanted) in in_copies.into_iter().zip(wanted) {
            results.push((at, self.finish(&ranges[at].0, &frames, &ranges[at].1, wanted, delivery)));
        }
        results.extend(in_bucket.into_iter().zip(from_bucket).chain(others.into_iter().zip(from_others)));
        results.sort_unstable_by_key(|(at, _)| *at);
        results.into_iter().map(|(_, read)| read.map_err(|unread| unread.error)).collect()
    }
}
