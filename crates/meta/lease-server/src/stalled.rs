//! What other sessions see of a stalled file, and which of their commands wait for its content.

use std::collections::BTreeMap;
use std::sync::Arc;

use namespace::{Attr, BufferedWrites, Command, Reply};
use types::{Ino, SessionId};

use crate::volume::Volume;

const SET_ID_BITS: u32 = 0o6000;
const CAPABILITY: &[u8] = b"security.capability";

/// The writes that stalled files lack. Collect them before reading the rows, into which a commit may move them.
#[derive(Default)]
pub(crate) struct Unstored(BTreeMap<Ino, BufferedWrites>);

impl Unstored {
    /// Adds the writes of sessions other than `session`, which knows its own.
    pub(crate) fn collect(&mut self, volume: &Arc<Volume>, session: Option<SessionId>, inos: &[Ino]) {
        volume.with(|table, _| {
            self.0.extend(inos.iter().filter_map(|ino| Some((*ino, table.mark_on(*ino, session)?.writes?))))
        });
    }

    /// Gives a stalled file the attributes that it will have after its commit.
    pub(crate) fn foresee(&self, attr: &mut Attr) {
        if let Some(writes) = self.0.get(&attr.ino) {
            writes.foresee_commit(attr);
        }
    }

    /// The same for the files in a reply.
    pub(crate) fn foresee_in(&self, mut reply: Reply) -> Reply {
        match &mut reply {
            Reply::Attr(attr) | Reply::Removed(attr) => self.foresee(attr),
            Reply::Renamed { moved, other } => {
                other.iter_mut().chain([moved]).for_each(|attr| self.foresee(attr))
            }
            _ => {}
        }
        reply
    }
}

/// Whether the buffered writes of a command's files must be committed before it: it depends on them, or their commit would undo it.
pub(crate) fn needs_contents(command: &Command) -> bool {
    match command {
        Command::ForRequest { command, .. } => needs_contents(&command.0),
        Command::Unlink { .. } | Command::RemoveXattr { .. } => false,
        // The mount waits before it sends these. A command that waited here would run even if the writes were lost.
        Command::Link { .. } | Command::Rename { .. } => false,
        Command::SetAttr { set, .. } => {
            set.size.is_some() || set.mtime.is_some() || set.mode.is_some_and(|mode| mode & SET_ID_BITS != 0)
        }
        Command::SetXattr { name, .. } => name == CAPABILITY,
        _ => true,
    }
}
