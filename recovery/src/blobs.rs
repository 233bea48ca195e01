//! Looks for every blob that the rows name, and verifies its data on request.

use std::time::{Duration, Instant};

use bucket::{BlobCheck, Bucket, NeededExtents, RecoveryPoint};
use clock::SystemClock;
use namespace::{ObjectState, Query, Rows, query};
use types::ObjectId;

use crate::Terminal;

/// Rows of objects that are read at a time.
const PAGE: u32 = 1_024;

/// Without a terminal, as in the log of a pod, a line reports the progress this often.
const LINE_EVERY: Duration = Duration::from_secs(15);

/// How much of each blob is read.
#[derive(Clone, Copy)]
pub(crate) enum Depth<'a> {
    /// Nothing; the blobs are only counted.
    Nothing,
    /// Its end, which shows that it exists and is not cut short.
    Footer,
    /// Also all its live extents, with the keys of this recovery point.
    Data(&'a RecoveryPoint),
}

/// Checks the blobs.
pub(crate) async fn check(
    bucket: &Bucket,
    rows: &dyn Rows,
    depth: Depth<'_>,
    terminal: &dyn Terminal,
) -> anyhow::Result<BlobCheck> {
    let blobs = stored(rows)?;
    let needed = match depth {
        Depth::Nothing => return Ok(BlobCheck { unchecked: blobs.len(), ..BlobCheck::default() }),
        Depth::Footer => None,
        Depth::Data(root) => Some(needed_extents(root, rows)?),
    };
    let (mut bar, mut last_line) = (terminal.progress("blobs checked"), Instant::now());
    let has_bar = terminal.shows_progress();
    let mut progress = |done: usize| {
        bar(done as u64, blobs.len() as u64);
        if !has_bar && last_line.elapsed() >= LINE_EVERY {
            terminal.note(&format!("checked {done} of {} blobs", blobs.len()));
            last_line = Instant::now();
        }
    };
    Ok(BlobCheck::run(bucket, &blobs, needed.as_ref(), &SystemClock::new(), &mut progress).await)
}

/// The live extents that are in blobs. A placeholder is lost whatever its blob has.
fn needed_extents(root: &RecoveryPoint, rows: &dyn Rows) -> anyhow::Result<NeededExtents> {
    let mut needed = NeededExtents::new(root);
    for volume in query(rows, &Query::Volumes)?.into_volumes()? {
        namespace::extents(rows, volume.id, &mut |row, is_alive| {
            if let Some(at) = row.blob.filter(|_| is_alive && !row.codec.is_placeholder()) {
                needed.add(extents::checksummed(&row), at);
            }
            true
        })?;
    }
    Ok(needed)
}

/// The blobs that are in use, with their sizes.
fn stored(rows: &dyn Rows) -> anyhow::Result<Vec<(ObjectId, u32)>> {
    let (mut blobs, mut first) = (Vec::new(), ObjectId(0));
    loop {
        let (question, parse) = namespace::objects_from(first, PAGE);
        let found = query(rows, &question)?.into_rows()?;
        let page = parse(&found)?;
        let Some((last, _)) = page.last() else { return Ok(blobs) };
        first = ObjectId(last.0 + 1);
        let stored = page.into_iter().filter(|(_, object)| object.state == ObjectState::Stored);
        blobs.extend(stored.map(|(id, object)| (id, object.bytes)));
    }
}
