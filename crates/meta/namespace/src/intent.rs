//! The intent log: small synced writes, stored in rows until a commit includes them.
//!
//! Making a small write durable in the normal way takes two rounds: storing an extent, and then committing it. An
//! intent puts the data into the metadata log instead, so that an fsync needs only one. docs/design/intent-log.md
//! explains the design.
//!
//! An intent changes neither the size nor the content of its file, and no query of the file sees it. The mount that logged it still
//! has the writes in its arena, and commits them later as usual. If that mount is lost, another one replays the rows
//! before the file is used.
//!
//! Each intent is a `Z` row, keyed by inode and the sequence number (dseq) of its last write. These invariants hold:
//!
//! - A file has a marker row (`R`) exactly while it has intents. Most commands need to read only the marker.
//! - An intent has its file's current write grant. No new grant is issued while the file has intents.
//! - An intent's last write is not committed. A commit or truncate deletes the intents that it covers, and an intent
//!   that arrives after its commit is acknowledged but not stored.
//!
//! Intents may overlap, and may begin with writes that are committed, so readers skip writes by sequence number.

pub(crate) mod abandoned;
pub(crate) mod plan;

use alloc::vec::Vec;
use planted_bugs::Bug;
use types::{Dseq, Errno, FILE_SIZE_MAX, Feature, Grant, Ino, Nanos, SessionId, VolumeId};

use crate::command::{Command, Reply};
use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::query::{Attr, FileKind, Query};
use crate::row;
use crate::row::inode::Inode;
use crate::row::session::Session;
use crate::rows::{Rows, RowsError};
use crate::stalled::BufferedWrites;
use crate::tx::{Fail, Outcome, Tx};
use crate::wire::{DecodeError, Last, Reader, Wire, wire_struct};

/// The largest [cost](Intent::cost) of an intent: 64 KiB of data, in up to 85 writes.
pub const INTENT_MAX: u64 = 72 << 10;

/// What a logged write costs beyond its data. This covers its header both in a row and in an arena.
pub const LOGGED_WRITE_OVERHEAD: u64 = 96;

/// The most intents in one answer, chosen so that it fits a message.
const INTENTS_PER_PAGE: u32 = 48;

/// The most inodes in one answer.
const FILES_PER_PAGE: u32 = 4_096;

/// The encoding has this in place of the number of writes if the intent is encrypted, so that earlier releases cannot
/// mistake it for plaintext.
const ENCRYPTED: [u8; 4] = [0xff; 4];

/// The body of an `R` row, which marks a file with intents: the session that logged them, if it is a shared one.
pub(crate) type Marker = Last<SessionId>;

/// Consecutive writes to one file that a sync has made durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Intent {
    /// The file.
    pub ino: Ino,
    /// The write grant under which the writes were accepted.
    pub grant: Grant,
    /// At least one write, in the order of their dseqs.
    pub writes: Vec<LoggedWrite>,
    /// Present on an encrypted volume, where the data of the writes is ciphertext.
    pub cipher: Option<IntentCipher>,
}

/// What decrypts and authenticates an [`Intent`], together with the volume's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntentCipher {
    /// A random value for each intent, from which the intent's key is derived.
    pub salt: [u8; 16],
    /// The tag of AES-GCM.
    pub tag: [u8; 16],
}

/// One write of an [`Intent`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedWrite {
    /// Its sequence number among the writes of its grant.
    pub dseq: Dseq,
    /// The first byte in the file.
    pub offset: u64,
    /// When it was accepted.
    pub time: Nanos,
    /// Whether the write clears the file's set-ID bits and capabilities, because the writer is unprivileged.
    pub kill_priv: bool,
    /// The data, at least one byte.
    pub data: Vec<u8>,
}

wire_struct!(IntentCipher { salt, tag });
wire_struct!(LoggedWrite { dseq, offset, time, kill_priv, data });

impl Wire for Intent {
    fn write(&self, out: &mut Vec<u8>) {
        (self.ino, self.grant).write(out);
        if let Some(cipher) = self.cipher {
            (ENCRYPTED, cipher).write(out);
        }
        self.writes.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Intent, DecodeError> {
        let (ino, grant) = Wire::read(from)?;
        let cipher = from.skip(&ENCRYPTED).then(|| Wire::read(from)).transpose()?;
        Ok(Intent { ino, grant, writes: Wire::read(from)?, cipher })
    }
}

impl Intent {
    /// Its size in bytes, as the limits count it.
    pub fn cost(&self) -> u64 {
        self.writes.iter().map(|write| write.data.len() as u64 + LOGGED_WRITE_OVERHEAD).sum()
    }

    /// Changes a file's attributes as the commit of these writes will. The allocated bytes are an estimate.
    pub fn foresee_commit(&self, attr: &mut Attr) {
        if self.ino != attr.ino {
            return;
        }
        for &LoggedWrite { dseq: last, offset, time, kill_priv, ref data } in &self.writes {
            let (grant, bytes) = (self.grant, data.len() as u64);
            let end = offset.saturating_add(bytes);
            BufferedWrites { grant, last, end, bytes, time, keeps_mtime: false, kill_priv }
                .foresee_commit(attr);
        }
    }

    /// The dseq of the last write; `None` if the intent is invalid.
    pub(crate) fn last(&self) -> Option<Dseq> {
        let fits = |write: &LoggedWrite| {
            let end = write.offset.checked_add(write.data.len() as u64);
            !write.data.is_empty() && end.is_some_and(|end| end <= FILE_SIZE_MAX)
        };
        let is_valid = self.cost() <= INTENT_MAX
            && self.writes.iter().all(fits)
            && self.writes.is_sorted_by(|a, b| a.dseq < b.dseq);
        self.writes.last().map(|write| write.dseq).filter(|last| is_valid && last.0 < 1 << 63)
    }
}

/// Stores an intent, unless its file is gone or a commit has already included it. `logger` is given for a shared session.
///
/// Encrypted and shared intents are sent only at feature level 2. That is not checked here, because a partition learns of a new
/// level a moment after the mounts, and a refusal would end their sessions.
pub(crate) fn log(tx: &mut Tx<'_, '_>, logger: Option<SessionId>, intent: &Intent) -> Outcome<Reply> {
    if !tx.has(Feature::Intents)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let Some(last) = intent.last() else { return Err(Errno::EINVAL.into()) };
    let is_encrypted = tx.volume.options.0.as_ref().is_some_and(|options| options.is_encrypted());
    if intent.cipher.is_some() != is_encrypted && has_feature(tx.over, Feature::ExtendedIntents)? {
        return Err(Errno::EINVAL.into());
    }
    let inode = match tx.inode(intent.ino) {
        Err(Fail::Errno(Errno::ESTALE)) => return Ok(Reply::Done),
        inode => inode?,
    };
    if inode.kind != FileKind::File {
        return Err(Errno::EINVAL.into());
    }
    if intent.grant > inode.grant {
        return Err(Errno::ESTALE.into());
    }
    let is_committed = intent.grant < inode.grant || last <= inode.applied;
    if is_committed && !planted_bugs::is(Bug::IntentAfterItsCommit) {
        return Ok(Reply::Done);
    }
    if !has_intents(tx, intent.ino)? {
        tx.put(marker(tx.id, intent.ino), &Last(logger));
    }
    tx.put(keys::intent(tx.id, intent.ino, last), intent);
    Ok(Reply::Done)
}

/// Runs an `Intent` command of a mount.
pub(crate) fn apply(tx: &mut Tx<'_, '_>, session: SessionId, intent: &Intent) -> Outcome<Reply> {
    if tx.is_under_lease || !tx.may_be_shared {
        let logger = tx.is_under_lease.then_some(session);
        return log(tx, logger, intent);
    }
    if !tx.has(Feature::Intents)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    // Outside a journal, it has one write that is not acknowledged yet. So it can be refused, and all limits apply.
    let is_shared = tx.get::<Session>(&keys::session(tx.id, session))?.is_some_and(|open| open.is_shared);
    let is_allowed = is_shared && tx.has(Feature::LoggedWrites)?;
    let ([write], Some(last), true) = (&intent.writes[..], intent.last(), is_allowed) else {
        return Err(Errno::EINVAL.into());
    };
    let inode = tx.inode(intent.ino)?;
    if intent.grant != inode.grant || last <= inode.applied {
        return Err(Errno::ESTALE.into());
    }
    log(tx, Some(session), intent)?;
    let bytes = write.data.len() as u32;
    crate::fallocate::reserve(tx, intent.ino, write.offset, write.offset + u64::from(bytes))?;
    Ok(Reply::Written { attr: tx.inode(intent.ino)?.attr(intent.ino), bytes })
}

/// Whether the file has intents. A mount does not cache these rows, so a prediction sees none.
pub(crate) fn has_intents(tx: &Tx<'_, '_>, ino: Ino) -> Result<bool, RowsError> {
    Ok(!tx.is_prediction && tx.over.get(&marker(tx.id, ino))?.is_some())
}

/// Whether a shared session's command uses the content of a file with abandoned intents, whose replay could undo the
/// command. The lease server lets such a command through when the replay is overdue, so that its failure is recorded in
/// its slot.
pub(crate) fn uses_blocked_file(
    rows: &dyn Rows,
    volume: VolumeId,
    command: &Command,
) -> Result<bool, RowsError> {
    let targets = command.targets();
    if !targets.names.is_empty() || matches!(command, Command::TwoWay(..)) {
        return Ok(false);
    }
    for ino in targets.changed.iter().chain(&targets.read) {
        if abandoned::is_abandoned(rows, volume, *ino)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes a file's intents that end at or before `through`, and its marker if none remain. None end at or before
/// `applied`, so the scan starts there and avoids the tombstones of earlier ones.
pub(crate) fn retire(tx: &mut Tx<'_, '_>, ino: Ino, applied: Dseq, through: Dseq) -> Result<(), RowsError> {
    if !has_intents(tx, ino)? {
        return Ok(());
    }
    let (from, to) = range_after(tx.id, ino, applied);
    let (mut retired, mut has_more) = (Vec::new(), false);
    tx.over.scan(&from, &to, false, &mut |key, _| {
        has_more = keys::last_u64(key) > through.0;
        if !has_more {
            retired.push(key.to_vec());
        }
        !has_more
    })?;
    retired.into_iter().for_each(|key| tx.over.delete(key));
    if !has_more {
        tx.over.delete(marker(tx.id, ino));
    }
    Ok(())
}

/// The sequence number of the file's last intent that ends before `before`, or `applied` if there is none.
pub(crate) fn last_before(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    applied: Dseq,
    before: Dseq,
) -> Result<Dseq, RowsError> {
    let mut last = applied;
    if applied < before {
        rows.scan(
            &keys::intent(volume, ino, applied),
            &keys::intent(volume, ino, before),
            true,
            &mut |key, _| {
                last = Dseq(keys::last_u64(key));
                false
            },
        )?;
    }
    Ok(last)
}

/// Whether any file of the volume has intents.
pub(crate) fn volume_has_intents(tx: &Tx<'_, '_>) -> Result<bool, RowsError> {
    let prefix = keys::prefix(tx.id, kind::LOGGED);
    Ok(tx.first::<Marker>(&prefix, &keys::after(&prefix))?.is_some())
}

/// Whether an intent of the volume is corrupt, so that no replay can commit it. Reads all of them.
pub(crate) fn volume_has_corrupt_intent(tx: &Tx<'_, '_>) -> Result<bool, RowsError> {
    let (prefix, mut is_corrupt) = (keys::prefix(tx.id, kind::INTENT), false);
    tx.over.scan(&prefix, &keys::after(&prefix), false, &mut |key, value| {
        is_corrupt = intents(&[(key.to_vec(), value.to_vec())]).is_err();
        !is_corrupt
    })?;
    Ok(is_corrupt)
}

/// Deletes the intents of unlinked files. Only a closed session had those files open, so nothing can read them again.
pub(crate) fn drop_those_of_orphans(tx: &mut Tx<'_, '_>) -> Result<(), RowsError> {
    for ino in files_with_intents(&*tx.over, tx.id)? {
        if let Some(inode) = tx.get::<Inode>(&keys::inode(tx.id, ino))?.filter(|inode| inode.nlink == 0) {
            retire(tx, ino, inode.applied, Dseq(u64::MAX))?;
        }
    }
    Ok(())
}

/// The files of a volume that have intents, in ascending order.
pub(crate) fn files_with_intents(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<Ino>, RowsError> {
    let (prefix, mut files) = (keys::prefix(volume, kind::LOGGED), Vec::new());
    rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, _| {
        files.push(Ino(keys::last_u64(key)));
        true
    })?;
    Ok(files)
}

/// Updates the size, the times and the sequence number of `inode` as the commit of its intents will. Returns whether it
/// has intents.
pub(crate) fn foresee_commit(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    inode: &mut Inode,
) -> Result<bool, RowsError> {
    if rows.get(&marker(volume, ino))?.is_none() {
        return Ok(false);
    }
    let ((from, to), mut found) = (range_after(volume, ino, inode.applied), Vec::new());
    rows.scan(&from, &to, false, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        true
    })?;
    // A corrupt intent must not fail the comparison of all other files.
    for write in intents(&found).unwrap_or_default().iter().flat_map(|intent| &intent.writes) {
        if write.dseq > inode.applied {
            inode.applied = write.dseq;
            inode.size = inode.size.max(write.offset.saturating_add(write.data.len() as u64));
            (inode.mtime, inode.ctime) = (inode.mtime.max(write.time), inode.ctime.max(write.time));
        }
    }
    Ok(true)
}

fn marker(volume: VolumeId, ino: Ino) -> Vec<u8> {
    keys::of_inode(volume, kind::LOGGED, ino)
}

fn range_after(volume: VolumeId, ino: Ino, after: Dseq) -> (Vec<u8>, Vec<u8>) {
    let from = keys::intent(volume, ino, Dseq(after.0.saturating_add(1)));
    (from, keys::after(&keys::of_inode(volume, kind::INTENT, ino)))
}

/// Asks for the next files above `after` that have intents; [`logged_files`] reads the answer. An empty answer is the end.
pub fn rows_of_logged_files(volume: VolumeId, after: Ino) -> Query {
    let from = marker(volume, Ino(after.0.saturating_add(1)));
    Query::Rows { from, to: keys::after(&keys::prefix(volume, kind::LOGGED)), max: FILES_PER_PAGE }
}

/// The files in an answer to [`rows_of_logged_files`].
pub fn logged_files(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<Ino> {
    rows.iter().map(|(key, _)| Ino(keys::last_u64(key))).collect()
}

/// Asks for a file's next intents with a write above `after`; [`intents`] reads the answer. An empty answer is the end.
pub fn rows_of_intents(volume: VolumeId, ino: Ino, after: Dseq) -> Query {
    let (from, to) = range_after(volume, ino, after);
    Query::Rows { from, to, max: INTENTS_PER_PAGE }
}

/// The intents in an answer to [`rows_of_intents`]. They may overlap, and may begin with writes that are committed.
///
/// # Errors
/// If a row is not a valid intent, or does not match its key.
pub fn intents(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<Intent>, RowsError> {
    let parse = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let (intent, last) = (row::parse::<Intent>(key, value)?, keys::last_u64(key));
        if intent.last() != Some(Dseq(last)) {
            return Err(RowsError(alloc::format!("intent {last} of inode {} is invalid", intent.ino)));
        }
        Ok(intent)
    };
    rows.iter().map(parse).collect()
}

impl Command {
    /// The [cost](Intent::cost) of the intents in this command.
    pub fn intent_bytes(&self) -> u64 {
        match self {
            Self::Intent(intent) => intent.cost(),
            Self::Journal { commands } => commands.iter().map(|item| item.command.intent_bytes()).sum(),
            Self::ForRequest { command, .. } => command.0.intent_bytes(),
            _ => 0,
        }
    }
}
