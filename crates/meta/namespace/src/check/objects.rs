//! Checks the rows of the bucket's objects against the extents that refer to them.

use alloc::collections::BTreeMap;
use types::ObjectId;

use super::{Check, Fault};
use crate::bucket::{BucketCounters, ObjectRow, ObjectState, counters_key};
use crate::keys::{self, kind};
use crate::row::{self, data::Extent};
use crate::rows::RowsError;

impl Check<'_> {
    pub(super) fn objects(&mut self) -> Result<(), RowsError> {
        let Some(counters) = self.one::<BucketCounters>(&counters_key())? else { return Ok(()) };
        let mut counted = BTreeMap::<ObjectId, u64>::new();
        for volume in crate::cluster::volumes(self.rows)? {
            let prefix = keys::prefix(volume, kind::EXTENT);
            // The volume's own check reports a row that cannot be decoded.
            self.rows.scan(&prefix, &keys::after(&prefix), false, &mut |_, value| {
                if let Ok(Extent { blob: Some(blob), stored_len, .. }) = row::body(value) {
                    *counted.entry(blob.object).or_default() += u64::from(stored_len);
                }
                true
            })?;
        }
        // A cluster that takes over the bucket records other writers' objects as stored or dead before its counters
        // move to its own generation. The rows do not show that generation, which may be above the restored one. So
        // only open objects are compared with the counters.
        let unused = ObjectId::new(counters.generation, counters.next);
        // After a restore, the counters are lowered to the floor of the slowest partition and no longer number objects,
        // so they are not an upper bound.
        let is_counting = counters.generation >= crate::generation(self.rows)?.0;
        self.each(kind::OBJECT, |check, key, object: ObjectRow| {
            let id = ObjectId(keys::last_u64(key));
            check.compare(key, "live bytes", object.live.into(), counted.remove(&id).unwrap_or(0));
            if (object.state == ObjectState::Stored) != (object.live > 0) {
                check.problem(key, Fault::WrongState);
            }
            if is_counting && object.state == ObjectState::Open && id >= unused {
                check.problem(key, Fault::NumberAhead);
            }
        })?;
        self.compare(&counters_key(), "objects without a row", 0, counted.len() as u64);
        Ok(())
    }
}
