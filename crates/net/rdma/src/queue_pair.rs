//! A reliable queue pair with its registered buffers and its completion queue.

use std::ffi::{c_int, c_void};
use std::io;
use std::os::fd::RawFd;
use std::{ptr, slice};

use crate::Error;
use crate::cm::Id;
use crate::flow::{BUFFERS, Completion, Queues};
use crate::memory::{Buffers, Reservation};
use crate::sys::{self, check, created};

/// Buffers `0..BUFFERS` receive, and the others send. A work request's ID is the index of its buffer.
///
/// Each pointer is null until its object exists, and then valid until `self` is dropped.
pub struct QueuePair {
    domain: *mut c_void,
    region: *mut sys::MemoryRegion,
    channel: *mut sys::CompletionChannel,
    completions: *mut c_void,
    queues: *mut c_void,
    device: *mut sys::Context,
    /// Which buffers the device owns. No reference to those is ever made.
    posted: [bool; 2 * BUFFERS],
    buffers: Buffers,
    id: Id,
}

// SAFETY: the objects of libibverbs and the mapping are not bound to a thread.
unsafe impl Send for QueuePair {}

impl QueuePair {
    /// Creates the queue pair of an ID that has a device. `reject` is called if the device refuses it.
    pub fn new(id: Id, reservation: Reservation, reject: impl FnOnce(&Id, &Error)) -> Result<Self, Error> {
        let mut pair = QueuePair {
            domain: ptr::null_mut(),
            region: ptr::null_mut(),
            channel: ptr::null_mut(),
            completions: ptr::null_mut(),
            queues: ptr::null_mut(),
            device: id.device()?,
            posted: [false; 2 * BUFFERS],
            buffers: Buffers::new(reservation)?,
            id,
        };
        pair.create().inspect_err(|why| reject(&pair.id, why))?;
        Ok(pair)
    }

    fn create(&mut self) -> Result<(), Error> {
        let api = self.id.api();
        // SAFETY: the device is open, and each call gets only objects that were created before it. The region is the
        // mapping of `buffers`, which outlives it.
        unsafe {
            self.domain = created("allocate a protection domain", (api.ibv_alloc_pd)(self.device))?;
            let (start, bytes) = (self.buffers.at(0).cast(), self.buffers.bytes());
            let region = (api.ibv_reg_mr)(self.domain, start, bytes, sys::IBV_ACCESS_LOCAL_WRITE);
            self.region = created("lock the buffers", region).map_err(locking_error)?;
            self.channel =
                created("create a completion channel", (api.ibv_create_comp_channel)(self.device))?;
            sys::set_nonblocking((*self.channel).fd)?;
            let entries = 2 * BUFFERS as c_int;
            let completions = (api.ibv_create_cq)(self.device, entries, ptr::null_mut(), self.channel, 0);
            self.completions = created("create a completion queue", completions).map_err(locking_error)?;
            let mut attributes = sys::QpInitAttr {
                qp_context: ptr::null_mut(),
                send_cq: self.completions,
                recv_cq: self.completions,
                srq: ptr::null_mut(),
                max_send_wr: BUFFERS as u32,
                max_recv_wr: BUFFERS as u32,
                max_send_sge: 1,
                max_recv_sge: 1,
                max_inline_data: 0,
                qp_type: sys::IBV_QPT_RC,
                sq_sig_all: 0,
            };
            let result = (api.rdma_create_qp)(self.id.raw(), self.domain, &raw mut attributes);
            check("create a queue pair", result).map_err(locking_error)?;
            self.queues = (*self.id.raw()).qp;
        }
        Ok(())
    }

    pub fn id(&self) -> &Id {
        &self.id
    }

    /// The descriptor that becomes readable with a notification. It is open as long as `self` exists.
    pub fn notifications(&self) -> RawFd {
        // SAFETY: the channel is valid.
        unsafe { (*self.channel).fd }
    }

    /// Requests one notification for the next completion that is added.
    pub fn request_notification(&self) -> io::Result<()> {
        // SAFETY: the device and the completion queue are valid.
        check("request a notification", unsafe { ((*self.device).req_notify_cq)(self.completions, 0) })
    }

    /// Takes a notification, or fails with `WouldBlock`.
    pub fn take_notification(&self) -> io::Result<()> {
        let (api, mut queue, mut context) = (self.id.api(), ptr::null_mut(), ptr::null_mut());
        // SAFETY: the channel is valid, and its only queue is `completions`.
        unsafe {
            let result = (api.ibv_get_cq_event)(self.channel, &raw mut queue, &raw mut context);
            check("read a notification", result)?;
            (api.ibv_ack_cq_events)(self.completions, 1);
        }
        Ok(())
    }

    /// Gives the first `length` bytes of a buffer to the device.
    fn lend(&mut self, index: usize, length: usize) -> sys::Segment {
        assert!(!self.posted[index] && length <= self.buffers.buffer_bytes());
        self.posted[index] = true;
        // SAFETY: the region is valid.
        let lkey = unsafe { (*self.region).lkey };
        sys::Segment { addr: self.buffers.at(index).expose_provenance() as u64, length: length as u32, lkey }
    }

    fn buffer(&mut self, index: usize) -> &mut [u8] {
        assert!(!self.posted[index]);
        // SAFETY: the buffer lies in the mapping. The device does not own it, and cannot get it while `self` is borrowed.
        unsafe { slice::from_raw_parts_mut(self.buffers.at(index), self.buffers.buffer_bytes()) }
    }
}

/// The kernel answers ENOMEM beyond RLIMIT_MEMLOCK, or EPERM if that is 0. Most devices lock their queues too.
fn locking_error(why: io::Error) -> Error {
    match why.kind() {
        io::ErrorKind::OutOfMemory | io::ErrorKind::PermissionDenied => {
            Error::NoMemory(format!("{why}; raise the limit (ulimit -l), or give the process CAP_IPC_LOCK"))
        }
        _ => why.into(),
    }
}

impl Queues for QueuePair {
    fn receive_buffer(&mut self, slot: usize) -> &[u8] {
        self.buffer(slot)
    }

    fn send_buffer(&mut self, slot: usize) -> &mut [u8] {
        self.buffer(BUFFERS + slot)
    }

    fn post_receive(&mut self, slot: usize) -> io::Result<()> {
        let mut segment = self.lend(slot, self.buffers.buffer_bytes());
        let mut request = sys::ReceiveRequest {
            wr_id: slot as u64,
            next: ptr::null_mut(),
            sg_list: &raw mut segment,
            num_sge: 1,
        };
        // SAFETY: the queue pair is valid, the call copies the request, and the segment is lent until its completion.
        check("post a receive buffer", unsafe {
            ((*self.device).post_recv)(self.queues, &raw mut request, &mut ptr::null_mut())
        })
    }

    fn post_send(&mut self, slot: usize, bytes: usize) -> io::Result<()> {
        let mut segment = self.lend(BUFFERS + slot, bytes);
        let mut request = sys::SendRequest {
            wr_id: (BUFFERS + slot) as u64,
            next: ptr::null_mut(),
            sg_list: &raw mut segment,
            num_sge: 1,
            opcode: sys::IBV_WR_SEND,
            send_flags: sys::IBV_SEND_SIGNALED,
            unused: [0; 23],
        };
        // SAFETY: as in `post_receive`.
        check("send", unsafe {
            ((*self.device).post_send)(self.queues, &raw mut request, &mut ptr::null_mut())
        })
    }

    fn completion(&mut self) -> io::Result<Option<Completion>> {
        let mut done = sys::WorkCompletion::default();
        // SAFETY: the completion queue is valid, and `done` has room for one entry.
        match unsafe { ((*self.device).poll_cq)(self.completions, 1, &raw mut done) } {
            0 => return Ok(None),
            1 => {}
            _ => return Err(io::Error::other("cannot read the completion queue")),
        }
        if done.status != sys::IBV_WC_SUCCESS {
            // SAFETY: the function returns a static C string for any status.
            let status = unsafe { sys::text((self.id.api().ibv_wc_status_str)(done.status)) };
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, status));
        }
        let index = done.wr_id as usize;
        match self.posted.get_mut(index) {
            Some(posted @ true) => *posted = false,
            _ => return Err(io::Error::other("the device completed a request that was not posted")),
        }
        Ok(Some(match index.checked_sub(BUFFERS) {
            Some(slot) => Completion::Sent { slot },
            None => Completion::Received { slot: index, bytes: done.byte_len as usize },
        }))
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        let api = self.id.api();
        // SAFETY: each object that exists is destroyed once, before the objects that it uses. All notifications are
        // acknowledged.
        unsafe {
            if !self.queues.is_null() {
                self.id.disconnect();
                (api.rdma_destroy_qp)(self.id.raw());
            }
            if !self.completions.is_null() {
                (api.ibv_destroy_cq)(self.completions);
            }
            // After the removal of a device these calls fail, and the library keeps its small records. The kernel has
            // released everything but the descriptor.
            if !self.channel.is_null() && (api.ibv_destroy_comp_channel)(self.channel) != 0 {
                libc::close((*self.channel).fd);
            }
            if !self.region.is_null() {
                (api.ibv_dereg_mr)(self.region);
            }
            if !self.domain.is_null() {
                (api.ibv_dealloc_pd)(self.domain);
            }
        }
    }
}
