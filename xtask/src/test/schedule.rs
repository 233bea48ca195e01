//! Runs several suites at a time, to keep all cores busy.

use parking_lot::Mutex;

/// Runs `jobs` in order, up to `lanes` at a time. An exclusive job runs alone.
pub fn run<'a, T: Sync>(
    jobs: &'a [T],
    lanes: usize,
    is_exclusive: impl Fn(&T) -> bool,
    run_one: impl Fn(&'a T) + Sync,
) {
    for group in jobs.chunk_by(|a, b| !is_exclusive(a) && !is_exclusive(b)) {
        let queue = Mutex::new(group.iter());
        let next = || queue.lock().next();
        std::thread::scope(|scope| {
            for _ in 0..lanes {
                scope.spawn(|| std::iter::from_fn(next).for_each(&run_one));
            }
        });
    }
}

/// Runs both functions at once: `background`, and the processes that it starts, at the lowest priority.
pub fn with_background(background: impl FnOnce() + Send, foreground: impl FnOnce()) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // On Linux this affects only the calling thread. Lowering one's own priority is always allowed.
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 19);
            background();
        });
        foreground();
    });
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
            |is_exclusive| {
                let others = running.fetch_add(1, SeqCst);
                assert!(others < if *is_exclusive { 1 } else { 2 });
                if !is_exclusive {
                    pair.wait();
                }
                running.fetch_sub(1, SeqCst);
                done.fetch_add(1, SeqCst);
            },
        );
        assert_eq!(done.into_inner(), is_exclusive.len());
    }
}
