//! Framing: one JSON document is one packet, with at most one descriptor beside it (SCM_RIGHTS).

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The longest packet.
pub(crate) const PACKET_MAX: usize = 64 << 10;

/// The FUSE devices of a mount and of its sync file.
const DESCRIPTORS_MAX: usize = 2;

/// Sends a document; waits for room.
pub(crate) fn send<T: Serialize>(
    socket: BorrowedFd<'_>,
    document: &T,
    beside: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let bytes = serde_json::to_vec(document)?;
    if bytes.len() > PACKET_MAX {
        let why = format!("document length {} is out of range (at most {PACKET_MAX} bytes)", bytes.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !beside.is_empty() && !control.push(SendAncillaryMessage::ScmRights(beside)) {
        return Err(io::Error::other("the control message has no space for a file descriptor"));
    }
    let sent = || sendmsg(socket, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL);
    rustix::io::retry_on_intr(sent)?;
    Ok(())
}

/// Waits for the next document. `None`: the other side is gone.
pub(crate) fn receive<T: DeserializeOwned>(socket: impl AsFd) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut bytes = vec![0; PACKET_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        recvmsg(&socket, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    // Those that are not wanted are closed here.
    let mut beside = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
        _ => None,
    });
    let beside: Vec<OwnedFd> = beside.by_ref().flatten().collect();
    if received.bytes == 0 {
        return Ok(None); // no document is empty
    }
    let bad = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why.to_string());
    if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) || beside.len() > DESCRIPTORS_MAX {
        return Err(bad(&format!(
            "a packet exceeds {PACKET_MAX} bytes or carries more than {DESCRIPTORS_MAX} file descriptors"
        )));
    }
    let document =
        serde_json::from_slice(&bytes[..received.bytes]).map_err(|error| bad(&error.to_string()))?;
    Ok(Some((document, beside)))
}
