//! Several writers at once, each with its own file.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::pattern::{CHUNK, Pattern};
use super::{BLOCK, Numbers, drop_pages, rate, timed};
use crate::row::{At, Done};

/// The number of threads that write.
pub(crate) const WRITERS: u64 = 4;

/// Megabytes per second of all writers together, until the last fsync returns.
pub(crate) fn measure(at: &At<'_>) -> Done<f64> {
    let len = at.scale.writer_bytes;
    let mut writers = Vec::new();
    for number in 0..WRITERS {
        let path = at.dir.join(format!("writer-{number}"));
        writers.push((File::create_new(&path)?, path, Pattern::new(at.round * WRITERS + number)));
    }
    let took = timed(|| {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (file, _, pattern) in &mut writers {
                threads.push(scope.spawn(move || pattern.write(at, file, len)));
            }
            for thread in threads {
                thread.join().map_err(|_| io::Error::other("a writer panicked"))??;
            }
            Ok(())
        })
    })?;
    for (file, path, mut pattern) in writers {
        drop(file);
        verify(at, &path, &mut pattern)?;
        fs::remove_file(path)?;
    }
    Ok(rate(WRITERS * len, took) / 1e6)
}

/// Checks the file's length and one block of each write. Reading everything would take as long as the round.
fn verify(at: &At<'_>, path: &Path, pattern: &mut Pattern) -> Done<()> {
    let file = File::open(path)?;
    let (len, expected) = (file.metadata()?.len(), at.scale.writer_bytes);
    if len != expected {
        return Err(io::Error::other(format!("a file has {len} bytes, expected {expected}")).into());
    }
    drop_pages(&file)?;
    let (mut numbers, mut buffer) = (Numbers::new(at.round), [0; BLOCK]);
    for chunk in (0..len).step_by(CHUNK) {
        at.go_on()?;
        let offset = chunk + numbers.below((CHUNK / BLOCK) as u64) * BLOCK as u64;
        pattern.verify(&file, offset, &mut buffer)?;
    }
    Ok(())
}
