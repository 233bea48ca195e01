//! Runs several suites at a time, to keep all cores busy.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A lane starts further jobs within one turn for this long. Otherwise each short job would queue behind others' long ones.
const TURN_MIN: Duration = Duration::from_secs(60);

/// The background holds the machine's only turn for builds. If it starved, all other builds would wait for it.
const BACKGROUND_NICE: i32 = 5;

/// Runs `jobs` in order, up to `lanes` at a time, each within a turn. An exclusive job runs alone.
pub fn run<'a, T: Sync, Turn>(
    jobs: &'a [T],
    lanes: usize,
    is_exclusive: impl Fn(&T) -> bool,
    take_turn: impl Fn(&T) -> anyhow::Result<Turn> + Sync,
    run_one: impl Fn(&'a T) + Sync,
) -> anyhow::Result<()> {
    for group in jobs.chunk_by(|a, b| !is_exclusive(a) && !is_exclusive(b)) {
        let queue = Mutex::new(group.iter());
        let next = || queue.lock().next();
        let lane = || {
            while let Some(first) = next() {
                let (_turn, began) = (take_turn(first)?, Instant::now());
                run_one(first);
                while began.elapsed() < TURN_MIN
                    && let Some(job) = next()
                {
                    run_one(job);
                }
            }
            anyhow::Ok(())
        };
        std::thread::scope(|scope| {
            let running: Vec<_> = (0..lanes).map(|_| scope.spawn(lane)).collect();
            running.into_iter().try_for_each(|lane| lane.join().expect("a lane does not panic"))
        })?;
    }
    Ok(())
}

/// Runs both functions at once: `background`, and the processes that it starts, at a lower priority.
pub fn with_background<T>(background: impl FnOnce() + Send, foreground: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // On Linux this affects only the calling thread. Lowering one's own priority is always allowed.
            let _ = rustix::process::nice(BACKGROUND_NICE);
            background();
        });
        foreground()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    #[test]
    fn jobs_run_in_pairs_and_exclusive_jobs_alone() {
        let (pair, running, done) = (Barrier::new(2), AtomicUsize::new(0), AtomicUsize::new(0));
        let is_exclusive = [false, false, true, true, false, false, false, false];
        super::run(
            &is_exclusive,
            2,
            |job| *job,
            |_| Ok(()),
            |is_exclusive| {
                let others = running.fetch_add(1, SeqCst);
                assert!(others < if *is_exclusive { 1 } else { 2 });
                if !is_exclusive {
                    pair.wait();
                }
                running.fetch_sub(1, SeqCst);
                done.fetch_add(1, SeqCst);
            },
        )
        .expect("every turn is granted");
        assert_eq!(done.into_inner(), is_exclusive.len());
    }
}
