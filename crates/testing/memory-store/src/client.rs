//! One user of a bucket: its faults, its rights and its counters.

use std::sync::Arc;

use object::ObjectError;
use random::Random;
use types::Nanos;

/// When a request fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Before it has taken effect.
    Before,
    /// After it has taken effect: the answer is lost.
    After,
}

/// The kind of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads an object or a version.
    Get,
    /// Writes an object.
    Put,
    /// Deletes an object or a version.
    Delete,
    /// Lists one page.
    List,
    /// Reads the lock of a version.
    ReadLock,
    /// Extends the lock of a version.
    ExtendLock,
    /// Reads the bucket's settings.
    Settings,
}

/// A request that is about to be served.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// Its kind.
    pub action: Action,
    /// The object, or the prefix of a listing.
    pub name: String,
}

/// What a client has sent, including the requests that have failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// All requests.
    pub requests: u64,
    /// Those of [`Action::Get`].
    pub gets: u64,
    /// Those of [`Action::Put`].
    pub puts: u64,
    /// Those of [`Action::Delete`].
    pub deletes: u64,
    /// Those of [`Action::List`].
    pub lists: u64,
    /// Those of [`Action::ReadLock`].
    pub lock_reads: u64,
    /// Those of [`Action::ExtendLock`].
    pub lock_extensions: u64,
    /// The bytes that GETs have returned.
    pub bytes_read: u64,
    /// The bytes that PUTs have carried.
    pub bytes_written: u64,
    /// The requests that were made to fail.
    pub faults: u64,
}

#[derive(Default)]
pub(crate) enum Faults {
    #[default]
    None,
    /// One request fails after so many others. If that is final, so do all later ones.
    After { requests: u64, fault: Fault, is_final: bool },
    /// This percentage of the requests fails.
    Random(Random, u64),
    /// All requests fail before this time.
    Until(Nanos),
}

pub(crate) type Hook = Box<dyn FnMut(&Request) + Send>;
pub(crate) type NameFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct Client {
    pub(crate) faults: Faults,
    pub(crate) is_read_only: bool,
    pub(crate) are_versions_denied: bool,
    pub(crate) hidden: Option<NameFilter>,
    pub(crate) page_size: Option<usize>,
    pub(crate) hook: Option<Hook>,
    pub(crate) counts: Counts,
}

pub(crate) fn unavailable() -> ObjectError {
    ObjectError::Unavailable("a simulated fault".into())
}

impl Client {
    /// Counts a request, and decides whether it fails. An error means that it has no effect, and `true` that its answer is lost.
    pub(crate) fn admit(&mut self, action: Action, now: Nanos) -> Result<bool, ObjectError> {
        let fault = self.next_fault(now);
        let counts = &mut self.counts;
        counts.requests += 1;
        counts.faults += u64::from(fault.is_some());
        match action {
            Action::Get => counts.gets += 1,
            Action::Put => counts.puts += 1,
            Action::Delete => counts.deletes += 1,
            Action::List => counts.lists += 1,
            Action::ReadLock => counts.lock_reads += 1,
            Action::ExtendLock => counts.lock_extensions += 1,
            Action::Settings => {}
        }
        if fault == Some(Fault::Before) {
            return Err(unavailable());
        }
        if self.is_read_only && matches!(action, Action::Put | Action::Delete | Action::ExtendLock) {
            return Err(ObjectError::Denied("the credentials are read-only".into()));
        }
        Ok(fault.is_some())
    }

    fn next_fault(&mut self, now: Nanos) -> Option<Fault> {
        match &mut self.faults {
            Faults::None => None,
            Faults::Until(end) => (now < *end).then_some(Fault::Before),
            Faults::After { requests: 0, fault, is_final: true } => {
                Some(std::mem::replace(fault, Fault::Before))
            }
            Faults::After { requests: 0, fault, .. } => {
                let fault = *fault;
                self.faults = Faults::None;
                Some(fault)
            }
            Faults::After { requests, .. } => {
                *requests -= 1;
                None
            }
            Faults::Random(random, percent) => {
                random.percent(*percent).then(|| random.pick(&[Fault::Before, Fault::After]))
            }
        }
    }
}
