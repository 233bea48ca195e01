//! Notices a change of the feature level before it takes effect in the rows.

use namespace::{Batch, Rows, RowsError, Write};

/// A callback that receives a feature level before the level is stored in the rows. It may block. If it fails, the
/// rows stay unchanged.
pub type LevelGuard = Box<dyn Fn(u32) -> Result<(), RowsError> + Send + Sync>;

/// The rows that a batch writes, for looking up single keys.
pub(super) struct Written<'a>(pub(super) &'a Batch);

impl Rows for Written<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        let found = self.0.binary_search_by(|(written, _)| written.as_slice().cmp(key));
        Ok(found.ok().and_then(|at| match &self.0[at].1 {
            Write::Put(value) => Some(value.clone()),
            Write::Delete => None,
        }))
    }

    fn scan(
        &self,
        _: &[u8],
        _: &[u8],
        _: bool,
        _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        Err(RowsError("a batch cannot be scanned".into()))
    }
}
