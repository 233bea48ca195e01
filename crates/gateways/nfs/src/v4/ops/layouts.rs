//! LAYOUTGET, LAYOUTRETURN, LAYOUTCOMMIT and GETDEVICEINFO.

use gateway::Access;
use nfs4_state::{DeviceId, Mode, StateId, Status};
use onc_rpc::xdr::Encoder;

use crate::v4::attrs::Bitmap;
use crate::v4::failure::{Result, ensure, fail};
use crate::v4::pnfs::{FLEX_FILES, Grant, flex_files};
use crate::v4::request::Request;
use crate::v4::wire::{Put, TO_END, UNLIMITED, Wire};

const RETURN_FILE: u32 = 1;
const RETURN_FSID: u32 = 2;
const RETURN_ALL: u32 = 3;

impl Request<'_> {
    fn layout_type(&mut self) -> Result {
        ensure(self.args.u32()? == FLEX_FILES, Status::UnknownLayoutType)
    }

    pub(super) async fn get_layout(&mut self) -> Result {
        let _wants_signal = self.args.bool()?;
        self.layout_type()?;
        let io_mode = self.args.u32()?;
        let (_offset, length, length_min) = (self.args.u64()?, self.args.u64()?, self.args.u64()?);
        let (id, size_max) = (self.state_id()?, self.args.u32()?);
        let Some(mode @ (Mode::READ | Mode::WRITE)) = Mode::from_bits(io_mode) else {
            return fail(Status::BadIoMode);
        };
        ensure(length_min <= length, Status::Inval)?;
        ensure(flex_files::LAYOUT_MAX <= size_max, Status::TooSmall)?;

        // Every layout permits reading, which a write-only open does not.
        let (client, (volume, file)) = (self.client()?, self.current.file()?);
        let opened_for = self.state().opened_for(client, file);
        if !opened_for.overlaps(Mode::READ) {
            let (granted, _) = volume.access(&self.caller, file.ino).await?;
            ensure(granted.contains(Access::READ), Status::LayoutUnavailable)?;
        }
        let (id, device) = self.state().get_layout(client, file, id, mode)?;
        let handle = Grant { file, client, device, may_write: mode == Mode::WRITE }.sign(&self.server.key);

        let return_on_close = true;
        self.out.bool(return_on_close);
        self.put_state_id(id);
        self.out
            .length(1)
            .u64(0)
            .u64(TO_END)
            .u32(io_mode)
            .u32(FLEX_FILES)
            .opaque(&flex_files::layout(device, &handle));
        Ok(())
    }

    pub(super) fn return_layout(&mut self) -> Result {
        let _is_reclaim = self.args.bool()?;
        self.layout_type()?;
        let mode = Mode::from_bits(self.args.u32()?).ok_or(Status::BadIoMode)?;
        let volume = match self.args.u32()? {
            RETURN_FILE => return self.return_file_layout(mode),
            RETURN_FSID => Some(self.current.inode(Status::Inval)?.0.id()),
            RETURN_ALL => None,
            _ => return fail(Status::BadXdr),
        };
        self.state().return_layouts(self.client()?, volume);
        self.out.put(&None::<StateId>);
        Ok(())
    }

    fn return_file_layout(&mut self, mode: Mode) -> Result {
        let (range, id) = ((self.args.u64()?, self.args.u64()?), self.state_id()?);
        let errors = flex_files::errors(self.args.opaque(UNLIMITED)?)?;
        let (client, (_, file)) = (self.client()?, self.current.file()?);
        for (device, status) in errors {
            tracing::debug!(client = %self.call.peer.address, ?device, status, "I/O on a data server failed");
            self.state().note_io_error(client, file, (status == Status::NxIo as u32).then_some(device))?;
        }
        let returned = if range == (0, TO_END) { mode } else { Mode::NONE };
        let rest = self.state().return_layout(client, file, id, returned)?;
        self.out.put(&rest);
        Ok(())
    }

    /// Changes nothing, because data servers update the size and the times themselves.
    pub(super) fn commit_layout(&mut self) -> Result {
        let (_range, _is_reclaim, _id) =
            ((self.args.u64()?, self.args.u64()?), self.args.bool()?, self.state_id()?);
        let _last_offset = self.args.optional(|args| args.u64())?;
        let _mtime = self.args.optional(|args| Ok((args.i64()?, args.u32()?)))?;
        self.layout_type()?;
        self.args.opaque(UNLIMITED)?;
        self.current.file()?;
        let has_new_size = false;
        self.out.bool(has_new_size);
        Ok(())
    }

    pub(super) fn device_info(&mut self) -> Result {
        let device = DeviceId::decode(&mut self.args)?;
        self.layout_type()?;
        let (size_max, notifications) = (self.args.u32()? as usize, Bitmap::decode(&mut self.args)?);
        let address = flex_files::device_address(self.state().device_address(device)?);
        let mut result = Encoder::new();
        result.u32(FLEX_FILES).opaque(if size_max == 0 { &[] } else { &address });
        if (1..result.len()).contains(&size_max) {
            self.out.length(result.len());
            return fail(Status::TooSmall);
        }
        // An ID never changes its address, so no notification is ever due. Without the promise, Linux would connect to the data
        // server again for each file.
        self.out.append(result).put(&notifications);
        Ok(())
    }
}
