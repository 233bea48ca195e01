//! LOCK, LOCKT and LOCKU. No request waits: a client polls for a lock that is taken.

use gateway::{Errno, LockRange};
use nfs4_state::{Locker, Row, Status};
use onc_rpc::xdr::Decoder;

use crate::v4::failure::{Result, ensure, fail};
use crate::v4::request::{Request, ensure_regular};
use crate::v4::wire::{self, TO_END};

const READ_LT: u32 = 1;
const WRITE_LT: u32 = 2;
const READW_LT: u32 = 3;
const WRITEW_LT: u32 = 4;

impl Request<'_> {
    pub(super) async fn lock(&mut self) -> Result {
        let (kind, is_reclaim) = (self.args.u32()?, self.args.bool()?);
        let (range, locker) = (range(kind, &mut self.args)?, self.locker()?);
        let (volume, file) = self.current.file()?;
        let _turn = self.server.lock_turn(file).await;
        let plan = self.state().plan_lock(self.client()?, file, locker, range, is_reclaim)?;
        match volume.lock(file.ino, plan.row().owner, range).await {
            Ok(None) => {
                let id = self.state().apply(plan)?;
                self.put_state_id(id);
                Ok(())
            }
            Ok(Some(conflict)) => self.deny(plan.row(), range, conflict.range),
            Err(Errno::ENOLCK) => fail(Status::NoSpc),
            Err(errno) => {
                self.state().mark_stale(plan.row());
                Err(errno.into())
            }
        }
    }

    pub(super) async fn test_lock(&mut self) -> Result {
        let (range, owner) = (range(self.args.u32()?, &mut self.args)?, wire::owner(&mut self.args)?);
        let (volume, file) = self.current.file()?;
        ensure_regular(&volume.getattr(file.ino).await?)?;
        let row = self.state().row(self.client()?, file, owner)?;
        let conflict = volume.test_lock(file.ino, row.owner, range).await?;
        conflict.map_or(Ok(()), |conflict| self.deny(row, range, conflict.range))
    }

    pub(super) async fn unlock(&mut self) -> Result {
        let (kind, _seqid, id) = (self.args.u32()?, self.args.u32()?, self.state_id()?);
        let range = range(kind, &mut self.args)?;
        let (volume, file) = self.current.file()?;
        let _turn = self.server.lock_turn(file).await;
        let plan = self.state().plan_unlock(self.client()?, file, id, range)?;
        // Clients forget the lock whatever the reply says, so the server retries a failed unlock itself.
        if volume.unlock(file.ino, plan.row().owner, range.start, range.last).await.is_err() {
            self.state().mark_stale(plan.row());
        }
        let id = self.state().apply(plan)?;
        self.put_state_id(id);
        Ok(())
    }

    /// Reads `locker4`. Sessions have replaced its sequence numbers.
    fn locker(&mut self) -> Result<Locker> {
        if self.args.bool()? {
            let (_open_seqid, open, _lock_seqid) = (self.args.u32()?, self.state_id()?, self.args.u32()?);
            return Ok(Locker::New(wire::owner(&mut self.args)?, open));
        }
        let (id, _seqid) = (self.state_id()?, self.args.u32()?);
        Ok(Locker::Known(id))
    }

    /// Writes `LOCK4denied`. It names no owner, because the holder may be a pod.
    fn deny(&mut self, row: Row, wanted: LockRange, held: LockRange) -> Result {
        ensure(!self.state().evict_lockers(row, wanted), Status::Delay)?;
        let length = if held.last >= LockRange::LAST { TO_END } else { held.last - held.start + 1 };
        self.out
            .u64(held.start)
            .u64(length)
            .u32(if held.exclusive { WRITE_LT } else { READ_LT })
            .u64(0)
            .opaque(b"");
        fail(Status::Denied)
    }
}

/// Reads an offset and a length.
fn range(kind: u32, args: &mut Decoder<'_>) -> Result<LockRange> {
    let exclusive = match kind {
        READ_LT | READW_LT => false,
        WRITE_LT | WRITEW_LT => true,
        _ => return fail(Status::BadXdr),
    };
    let (start, length) = (args.u64()?, args.u64()?);
    ensure(length == TO_END || (length > 0 && start.checked_add(length).is_some()), Status::Inval)?;
    ensure(start <= LockRange::LAST, Status::BadRange)?;
    Ok(LockRange { start, last: start.saturating_add(length - 1).min(LockRange::LAST), exclusive })
}
