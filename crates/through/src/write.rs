//! write(2): stores the data, then commits it to the file, as that is by then.

use namespace::{Command, ExtentRow, Reply};
use types::{BLOCK, EXTENT_MAX, Errno, FILE_SIZE_MAX, Ino};
use vfs::{Ctx, Handle, Outcome, WriteFlags, errno};

use crate::room::WAITS;
use crate::through::Through;

/// The most bytes of a file that can be inline.
const ROW_MAX: u64 = BLOCK;

/// The retries of a write because other mounts have changed the file from inline to extents, or back.
const TRIES: u32 = 1_000;

impl Through {
    /// May be a short write: of data that is longer than an extent, or than the free space of any placement group.
    pub(crate) async fn write(
        &self,
        ctx: Ctx,
        ino: Ino,
        handle: Handle,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<Outcome, Errno> {
        if !handle.writes() {
            return Err(Errno::EBADF);
        }
        if data.is_empty() {
            return Ok(Outcome::Written(0));
        }
        let data = &data[..data.len().min(EXTENT_MAX as usize)];
        let at = if flags.append { None } else { Some(offset) };
        let is_too_large = at.is_some_and(|at| at.saturating_add(data.len() as u64) > FILE_SIZE_MAX);
        let written = match is_too_large {
            true => Err(Errno::EFBIG),
            false => match self.kill_priv_of_write(ino, flags.kill_priv).await {
                Ok(kill_priv) => self.write_at(ctx, ino, at, data, kill_priv).await,
                Err(error) => Err(error),
            },
        };
        if flags.direct && written != Ok(data.len() as u32) {
            self.rollbacks.expect(ino, ctx);
        }
        written.map(Outcome::Written)
    }

    /// Appends if there is no offset. Returns the number of bytes.
    pub(crate) async fn write_at(
        &self,
        ctx: Ctx,
        ino: Ino,
        at: Option<u64>,
        data: &[u8],
        kill_priv: bool,
    ) -> Result<u32, Errno> {
        let (mut extent, mut len): (Option<ExtentRow>, _) = (None, data.len());
        // The first block may be inline, and its bytes are then part of the command. Only the service knows whether it is.
        let guess = at.unwrap_or_else(|| self.references.size_seen(ino));
        let (mut is_row, mut has_head) = (guess + len as u64 <= ROW_MAX, guess < ROW_MAX);
        let (mut tries, mut waits) = (0, 0);
        let written = loop {
            if !is_row && extent.is_none() {
                let sealed = self.seal(&data[..len]).await?;
                len = sealed.plain_len as usize;
                extent = Some(sealed);
            }
            let head = if is_row || has_head { &data[..len.min(ROW_MAX as usize)] } else { &[] };
            let command = Command::Write {
                ino,
                at,
                len: len as u32,
                head: head.to_vec(),
                extent: extent.filter(|_| !is_row),
                kill_priv,
            };
            let written = self.call(ctx, command).await;
            match written {
                Err(Errno::EAGAIN) if tries < TRIES => {
                    tries += 1;
                    // With the head in the command, only one of the two ways can be refused twice unless the file changes in between.
                    (is_row, has_head) = (!is_row && has_head && len as u64 <= ROW_MAX, true);
                }
                // The data is stored already: the commit waits until the space of removed files is reclaimed.
                Err(Errno::ENOSPC | Errno::EDQUOT) if waits < WAITS && !self.is_over() => {
                    waits += 1;
                    match self.room_comes().await {
                        Ok(true) => {}
                        _ => break written,
                    }
                }
                written => break written,
            }
        };
        if let Some(extent) = &extent {
            match &written {
                Ok(_) if !is_row => self.extents.committed(extent.id),
                // Whether the commit took effect is unknown: the sweep frees the fragments if no row names them.
                Err(_) if self.is_over() => {}
                _ => self.extents.discard(extent).await,
            }
        }
        match written? {
            Reply::Written { attr, bytes } => {
                self.references.note_attr(&attr);
                self.pieces.note(&attr, at, bytes.into());
                Ok(bytes)
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }
}
