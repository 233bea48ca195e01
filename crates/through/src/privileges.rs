//! Removes file capabilities when a file's data changes.
//!
//! Linux removes them whoever the writer is, but lets a privileged writer keep set-ID bits. The kernel leaves both to the server for
//! direct I/O, and does not notice capabilities that another mount has set. The `kill_priv` flag of a command removes both at once.

use namespace::{Command, Reply};
use types::{Errno, Ino};
use vfs::{CHECKED, errno, without_set_id};

use crate::through::Through;

const CAPABILITY: &[u8] = b"security.capability";

impl Through {
    /// The `kill_priv` flag for a command that changes the data of a file with this mode. If the file keeps set-ID bits, the flag
    /// cannot be used, and its capabilities are removed here.
    pub(crate) async fn kill_priv(&self, ino: Ino, mode: u32, clears_set_id: bool) -> Result<bool, Errno> {
        if clears_set_id || without_set_id(mode) == mode {
            return Ok(true);
        }
        let command = Command::RemoveXattr { ino, name: CAPABILITY.to_vec(), cred: CHECKED };
        match self.session.session().call(command).await.map_err(|error| self.no_answer(&error))? {
            Reply::Done | Reply::Failed(Errno::ENODATA) => Ok(false),
            Reply::Failed(errno) => Err(errno),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// The same for write(2). It uses the mode from the last reply about the file, which saves a round trip per write.
    pub(crate) async fn kill_priv_of_write(&self, ino: Ino, clears_set_id: bool) -> Result<bool, Errno> {
        let mode = match self.references.mode_seen(ino) {
            _ if clears_set_id => return Ok(true),
            Some(mode) => mode,
            None => self.attr(ino).await?.mode,
        };
        self.kill_priv(ino, mode, false).await
    }
}
