//! The thread pool backend, which uses preadv and pwritev2. It runs short writes and flushes, or all
//! operations if io_uring is unavailable.

use crate::IoClass;
use crate::file_disk::Shared;
use crate::request::Request;
use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex, MutexGuard};

pub(crate) struct Threads {
    pub(crate) queue: Arc<Queue>,
    workers: Vec<JoinHandle<()>>,
}

/// Admitted requests that wait for a thread.
pub(crate) struct Queue {
    shared: Arc<Shared>,
    state: Mutex<State>,
    /// Signaled when a request is queued or the queue is closed.
    filled: Condvar,
}

#[derive(Default)]
struct State {
    /// Log operations and flushes, which go first.
    urgent: VecDeque<Request>,
    others: VecDeque<Request>,
    closed: bool,
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn submit(&self, request: Request) {
        let mut state = self.state();
        match request.class {
            IoClass::Log => state.urgent.push_back(request),
            _ => state.others.push_back(request),
        }
        drop(state);
        self.filled.notify_one();
    }

    fn next(&self) -> Option<Request> {
        let mut state = self.state();
        loop {
            if let Some(request) = state.urgent.pop_front().or_else(|| state.others.pop_front()) {
                return Some(request);
            }
            if state.closed {
                return None;
            }
            self.filled.wait(&mut state);
        }
    }

    fn work(&self) {
        while let Some(request) = self.next() {
            let mut next = Some(request);
            while let Some(request) = next {
                next = self.shared.complete(request);
            }
        }
    }
}

impl Threads {
    pub(crate) fn start(shared: Arc<Shared>, count: usize) -> std::io::Result<Threads> {
        let queue = Arc::new(Queue { shared, state: Mutex::new(State::default()), filled: Condvar::new() });
        let mut threads = Threads { queue, workers: Vec::with_capacity(count) };
        for n in 0..count {
            let queue = Arc::clone(&threads.queue);
            let worker = std::thread::Builder::new().name(format!("disk-{n}")).spawn(move || queue.work());
            match worker {
                Ok(worker) => threads.workers.push(worker),
                Err(error) => {
                    threads.close();
                    return Err(error);
                }
            }
        }
        Ok(threads)
    }

    /// Lets the threads finish what is queued and waits for them, unless the disk hangs.
    pub(crate) fn close(&mut self) {
        self.queue.state().closed = true;
        self.queue.filled.notify_all();
        if self.queue.shared.hangs.is_hung() {
            return;
        }
        let this = std::thread::current().id();
        for worker in self.workers.drain(..) {
            // A woken task may drop the disk on one of its worker threads, which cannot join itself.
            if worker.thread().id() != this {
                // Ignore a worker's panic: it aborts a release build, and a test has already printed it.
                let _ = worker.join();
            }
        }
    }
}
