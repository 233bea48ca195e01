//! A drill: an installation that reads the bucket of another one, and never changes it.
//!
//! Its bucket sync runs none of the tasks that write. As a second line of defense, its store refuses to.

use std::ops::Range;
use std::sync::Arc;

use object::{ObjectError, ObjectFuture, ObjectStore};
use placement::Ownership;

use super::Parts;

/// The parts as a drill may use them; those of any other installation are returned as they are.
pub(super) fn restrict(mut parts: Parts) -> Parts {
    if parts.driver.is_drill() {
        parts.bucket.store = Arc::new(ReadOnly(parts.bucket.store));
        parts.driver.offload().ownership = Ownership::ReadOnly;
    }
    parts
}

struct ReadOnly(Arc<dyn ObjectStore>);

fn refusal() -> ObjectFuture<()> {
    Box::pin(std::future::ready(Err(ObjectError::Denied("a drill does not change the bucket".into()))))
}

impl ObjectStore for ReadOnly {
    fn location(&self) -> String {
        self.0.location()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        self.0.get(name, range)
    }

    fn put(&self, _: &str, _: Vec<u8>) -> ObjectFuture<()> {
        refusal()
    }

    fn delete(&self, _: &str) -> ObjectFuture<()> {
        refusal()
    }
}
