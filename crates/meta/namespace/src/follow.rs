//! Lets a mount bring its cached rows of a directory up to date with a command that the service has run for it.
//!
//! Unlike a prediction, this needs no row of another inode: the reply has the time of the command and the inode behind the name.

use types::{Errno, Ino, VolumeId};

use crate::command::{Command, RenameMode, Reply};
use crate::keys;
use crate::names;
use crate::overlay::Overlay;
use crate::query::{Attr, FileKind};
use crate::rows::{Batch, Rows};
use crate::tx::{Outcome, Tx};

/// The name that a command has removed from a directory, and the one that it has added there.
struct Change<'a> {
    removed: Option<&'a [u8]>,
    added: Option<&'a [u8]>,
    /// The inode behind them, as the reply shows it.
    attr: &'a Attr,
}

/// The changes that a command with this `reply` has made to the rows of the directory `dir`. `rows` must show the directory as it
/// was just before. `None` if they lack a row, or if the changes do not follow from the reply.
pub fn follow_directory(
    rows: &dyn Rows,
    volume: VolumeId,
    dir: Ino,
    command: &Command,
    reply: &Reply,
) -> Option<Batch> {
    let change = match (command, reply) {
        (_, Reply::Failed(_)) => return Some(Batch::new()),
        (Command::Create { parent, name, .. } | Command::Link { parent, name, .. }, Reply::Attr(attr))
            if *parent == dir =>
        {
            Change { removed: None, added: Some(name.as_slice()), attr }
        }
        (
            Command::Unlink { parent, name, .. } | Command::Rmdir { parent, name, .. },
            Reply::Removed(attr),
        ) if *parent == dir => Change { removed: Some(name.as_slice()), added: None, attr },
        // The reply does not show whether both names were those of one inode, in which case nothing has changed.
        (
            Command::Rename {
                parent,
                name,
                new_parent,
                new_name,
                mode: RenameMode::Replace | RenameMode::NoReplace,
                ..
            },
            Reply::Renamed { moved, .. },
        ) if moved.kind != FileKind::Directory
            && moved.nlink == 1
            && (parent, name) != (new_parent, new_name)
            && [*parent, *new_parent].contains(&dir) =>
        {
            Change {
                removed: (*parent == dir).then_some(name.as_slice()),
                added: (*new_parent == dir).then_some(new_name.as_slice()),
                attr: moved,
            }
        }
        _ => return None,
    };
    let mut over = Overlay::once(rows);
    let mut tx = Tx::begin(&mut over, change.attr.ctime, volume).ok()?;
    apply(&mut tx, dir, &change).ok()?;
    tx.finish();
    Some(over.into_batch())
}

fn apply(tx: &mut Tx<'_, '_>, dir: Ino, &Change { removed, added, attr }: &Change<'_>) -> Outcome<()> {
    let (now, is_directory) = (tx.now, attr.kind == FileKind::Directory);
    if let Some(name) = removed {
        let (cookie, dentry) = names::existing(tx, dir, name)?;
        if dentry.ino != attr.ino {
            return Err(Errno::ESTALE.into());
        }
        tx.over.delete(keys::dentry(tx.id, dir, cookie));
        if is_directory {
            names::lower_nlink(tx.edit(dir)?);
        }
    }
    if let Some(name) = added {
        let search = names::search(tx.over, tx.id, &tx.volume, dir, name)?;
        let cookie = match &search.found {
            Some((cookie, _)) => *cookie,
            None => search.vacant()?,
        };
        names::place_at(tx, dir, cookie, name, attr.ino, attr.kind);
        if is_directory {
            names::raise_nlink(tx.edit(dir)?)?;
        }
    }
    tx.edit(dir)?.touch_mtime(now);
    Ok(())
}
