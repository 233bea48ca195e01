//! Looks for every blob that the rows name.

use std::time::{Duration, Instant};

use bucket::{BlobCheck, Bucket};
use clock::SystemClock;
use namespace::{ObjectState, Rows, query};
use types::ObjectId;

use crate::Terminal;

/// Rows of objects that are read at a time.
const PAGE: u32 = 1_024;

/// Without a terminal, as in the log of a pod, a line reports the progress this often.
const LINE_EVERY: Duration = Duration::from_secs(15);

/// Checks the blobs, or only counts them if the check `is_skipped`.
pub(crate) async fn check(
    bucket: &Bucket,
    rows: &dyn Rows,
    is_skipped: bool,
    terminal: &dyn Terminal,
) -> anyhow::Result<BlobCheck> {
    let blobs = stored(rows)?;
    if is_skipped {
        return Ok(BlobCheck { unchecked: blobs.len(), ..BlobCheck::default() });
    }
    let (mut bar, mut last_line) = (terminal.progress("blobs checked"), Instant::now());
    let has_bar = terminal.shows_progress();
    let mut progress = |done: usize| {
        bar(done as u64, blobs.len() as u64);
        if !has_bar && last_line.elapsed() >= LINE_EVERY {
            terminal.note(&format!("checked {done} of {} blobs", blobs.len()));
            last_line = Instant::now();
        }
    };
    Ok(BlobCheck::run(bucket, &blobs, &SystemClock::new(), &mut progress).await)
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
