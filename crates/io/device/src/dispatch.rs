//! Queues the requests of a disk, and hands the admitted ones to its ring or its threads. No caller waits for the disk here.

use std::sync::Weak;
use std::time::Instant;

use parking_lot::MutexGuard;

use crate::IoError;
use crate::admission::{Admission, Ticket};
use crate::file_disk::Shared;
use crate::request::Request;
use crate::{ring, threads};

/// The backends that execute admitted requests.
pub(crate) struct Backends {
    /// The io_uring backend, for reads and long writes.
    pub(crate) ring: Option<Weak<ring::Core>>,
    /// The thread pool, for all requests that io_uring does not take.
    pub(crate) threads: Weak<threads::Queue>,
}

impl Shared {
    /// Queues reads and writes, and starts those that admission control lets through. They count for the current volume.
    pub(crate) fn enqueue(&self, requests: impl IntoIterator<Item = Request>) {
        let (mut admission, volume, now) = (self.admission.lock(), budget::current_volume(), Instant::now());
        requests
            .into_iter()
            .for_each(|request| admission.push(request.class, volume, request.len, now, request));
        self.start_admitted(admission, now);
    }

    /// Releases a completed request's share of the admission window, and starts waiting requests.
    pub(crate) fn release(&self, ticket: Ticket) {
        let (mut admission, now) = (self.admission.lock(), Instant::now());
        admission.end(ticket, now);
        self.start_admitted(admission, now);
    }

    /// Removes the requests that have not started.
    pub(crate) fn take_waiting(&self) -> Vec<Request> {
        self.admission.lock().drain()
    }

    fn start_admitted(&self, mut admission: MutexGuard<'_, Admission<Request>>, now: Instant) {
        // Check for failure under the queue lock. If the disk fails after this check, the failure handler
        // still finds these requests in the queues.
        if self.refusal().is_err() {
            let refused = admission.drain();
            drop(admission);
            return refused.into_iter().for_each(|request| request.finish(Err(IoError::Gone)));
        }
        let (mut admitted, mut abandoned) = (Vec::new(), Vec::new());
        while let Some((ticket, mut request)) = admission.pop(now) {
            if request.is_abandoned() {
                admission.cancel(ticket);
                abandoned.push(request);
            } else {
                request.ticket = Some(ticket);
                admitted.push(request);
            }
        }
        drop(admission);
        drop(abandoned);
        if !admitted.is_empty() {
            self.start(admitted);
        }
    }

    /// Submits admitted requests to io_uring or the thread pool. If the disk is closed, the requests are
    /// dropped, which completes them with [`IoError::Gone`].
    fn start(&self, mut requests: Vec<Request>) {
        let Some(backends) = self.backends.get() else { return };
        if let Some(ring) = self.read_ring.get().and_then(Weak::upgrade) {
            let small = requests.extract_if(.., |request| request.is_small_read()).collect();
            requests.extend(ring.submit(small));
        }
        if let Some(ring) = backends.ring.as_ref().and_then(Weak::upgrade) {
            let long = requests.extract_if(.., |request| !request.is_short()).collect();
            requests.extend(ring.submit(long));
        }
        if !requests.is_empty() {
            self.start_on_threads(requests);
        }
    }

    /// Submits admitted requests to the thread pool, or drops them if the disk is closed.
    pub(crate) fn start_on_threads(&self, requests: impl IntoIterator<Item = Request>) {
        if let Some(threads) = self.backends.get().and_then(|backends| backends.threads.upgrade()) {
            requests.into_iter().for_each(|request| threads.submit(request));
        }
    }
}
