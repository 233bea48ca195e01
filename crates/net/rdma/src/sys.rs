//! The declarations of libibverbs and librdmacm that this crate uses, and loading them with `dlopen`.
//!
//! A struct that only the libraries allocate is declared up to the last field that is read here. `layout` checks all of
//! them against the C headers.

#[cfg(test)]
mod layout;

use std::ffi::{CStr, c_int, c_uint, c_void};
use std::io;
use std::ptr::NonNull;
use std::sync::OnceLock;

use libc::{sockaddr, sockaddr_storage};

use crate::Error;

pub const RDMA_PS_TCP: c_uint = 0x0106;
pub const IBV_QPT_RC: c_uint = 2;
pub const IBV_ACCESS_LOCAL_WRITE: c_int = 1;
pub const IBV_WR_SEND: c_uint = 2;
pub const IBV_SEND_SIGNALED: c_uint = 2;
pub const IBV_WC_SUCCESS: c_uint = 0;
pub const RDMA_CM_EVENT_ADDR_RESOLVED: c_uint = 0;
pub const RDMA_CM_EVENT_ROUTE_RESOLVED: c_uint = 2;
pub const RDMA_CM_EVENT_CONNECT_REQUEST: c_uint = 4;
pub const RDMA_CM_EVENT_REJECTED: c_uint = 8;
pub const RDMA_CM_EVENT_ESTABLISHED: c_uint = 9;

/// `rdma_event_channel`
#[repr(C)]
pub struct EventChannel {
    pub fd: c_int,
}

/// The start of `rdma_cm_id`.
#[repr(C)]
pub struct CmId {
    pub verbs: *mut Context,
    pub channel: *mut EventChannel,
    pub context: *mut c_void,
    pub qp: *mut c_void,
    pub source: sockaddr_storage,
}

/// `rdma_conn_param`
#[repr(C)]
pub struct ConnParam {
    pub private_data: *const u8,
    pub private_data_len: u8,
    pub responder_resources: u8,
    pub initiator_depth: u8,
    pub flow_control: u8,
    pub retry_count: u8,
    pub rnr_retry_count: u8,
    pub srq: u8,
    pub qp_num: u32,
}

/// The start of `rdma_cm_event`.
#[repr(C)]
pub struct CmEvent {
    pub id: *mut CmId,
    pub listen_id: *mut CmId,
    pub event: c_uint,
    pub status: c_int,
    pub conn: ConnParam,
}

/// The start of `ibv_context`. The header calls these four functions inline, so the library does not export them.
#[repr(C)]
pub struct Context {
    device: *mut c_void,
    before: [*mut c_void; 11],
    pub poll_cq: unsafe extern "C" fn(*mut c_void, c_int, *mut WorkCompletion) -> c_int,
    pub req_notify_cq: unsafe extern "C" fn(*mut c_void, c_int) -> c_int,
    between: [*mut c_void; 12],
    pub post_send: unsafe extern "C" fn(*mut c_void, *mut SendRequest, *mut *mut SendRequest) -> c_int,
    pub post_recv: unsafe extern "C" fn(*mut c_void, *mut ReceiveRequest, *mut *mut ReceiveRequest) -> c_int,
}

/// The start of `ibv_comp_channel`.
#[repr(C)]
pub struct CompletionChannel {
    context: *mut Context,
    pub fd: c_int,
}

/// The start of `ibv_mr`.
#[repr(C)]
pub struct MemoryRegion {
    context: *mut Context,
    pd: *mut c_void,
    addr: *mut c_void,
    length: usize,
    handle: u32,
    pub lkey: u32,
}

/// `ibv_qp_init_attr`
#[repr(C)]
pub struct QpInitAttr {
    pub qp_context: *mut c_void,
    pub send_cq: *mut c_void,
    pub recv_cq: *mut c_void,
    pub srq: *mut c_void,
    pub max_send_wr: u32,
    pub max_recv_wr: u32,
    pub max_send_sge: u32,
    pub max_recv_sge: u32,
    pub max_inline_data: u32,
    pub qp_type: c_uint,
    pub sq_sig_all: c_int,
}

/// `ibv_sge`
#[repr(C)]
pub struct Segment {
    pub addr: u64,
    pub length: u32,
    pub lkey: u32,
}

/// `ibv_send_wr`
#[repr(C)]
pub struct SendRequest {
    pub wr_id: u64,
    pub next: *mut SendRequest,
    pub sg_list: *mut Segment,
    pub num_sge: c_int,
    pub opcode: c_uint,
    pub send_flags: c_uint,
    /// The arguments of other opcodes.
    pub unused: [u32; 23],
}

/// `ibv_recv_wr`
#[repr(C)]
pub struct ReceiveRequest {
    pub wr_id: u64,
    pub next: *mut ReceiveRequest,
    pub sg_list: *mut Segment,
    pub num_sge: c_int,
}

/// `ibv_wc`
#[repr(C)]
#[derive(Default)]
pub struct WorkCompletion {
    pub wr_id: u64,
    pub status: c_uint,
    opcode: c_uint,
    vendor_err: u32,
    pub byte_len: u32,
    unused: [u32; 6],
}

/// Declares [`Api`], with one field for each function.
macro_rules! api {
    ($($library:literal { $(fn $name:ident($($argument:ty),*) $(-> $result:ty)?;)* })*) => {
        /// The functions of both libraries, which are never unloaded.
        pub struct Api {
            $($(pub $name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*)*
        }

        impl Api {
            fn open() -> Result<Api, Error> {
                $(
                    let library = open_library($library)?;
                    $(
                        let address = find(library, concat!(stringify!($name), "\0"))?;
                        // SAFETY: this is the function's signature in the header of the library's ABI version 1.
                        let $name = unsafe {
                            std::mem::transmute::<NonNull<c_void>, unsafe extern "C" fn($($argument),*) $(-> $result)?>(address)
                        };
                    )*
                )*
                Ok(Api { $($($name,)*)* })
            }
        }
    };
}

api! {
    c"libibverbs.so.1" {
        fn ibv_alloc_pd(*mut Context) -> *mut c_void;
        fn ibv_dealloc_pd(*mut c_void) -> c_int;
        fn ibv_reg_mr(*mut c_void, *mut c_void, usize, c_int) -> *mut MemoryRegion;
        fn ibv_dereg_mr(*mut MemoryRegion) -> c_int;
        fn ibv_create_comp_channel(*mut Context) -> *mut CompletionChannel;
        fn ibv_destroy_comp_channel(*mut CompletionChannel) -> c_int;
        fn ibv_create_cq(*mut Context, c_int, *mut c_void, *mut CompletionChannel, c_int) -> *mut c_void;
        fn ibv_destroy_cq(*mut c_void) -> c_int;
        fn ibv_get_cq_event(*mut CompletionChannel, *mut *mut c_void, *mut *mut c_void) -> c_int;
        fn ibv_ack_cq_events(*mut c_void, c_uint);
        fn ibv_wc_status_str(c_uint) -> *const libc::c_char;
    }
    c"librdmacm.so.1" {
        fn rdma_create_event_channel() -> *mut EventChannel;
        fn rdma_destroy_event_channel(*mut EventChannel);
        fn rdma_create_id(*mut EventChannel, *mut *mut CmId, *mut c_void, c_uint) -> c_int;
        fn rdma_destroy_id(*mut CmId) -> c_int;
        fn rdma_bind_addr(*mut CmId, *const sockaddr) -> c_int;
        fn rdma_listen(*mut CmId, c_int) -> c_int;
        fn rdma_resolve_addr(*mut CmId, *const sockaddr, *const sockaddr, c_int) -> c_int;
        fn rdma_resolve_route(*mut CmId, c_int) -> c_int;
        fn rdma_create_qp(*mut CmId, *mut c_void, *mut QpInitAttr) -> c_int;
        fn rdma_destroy_qp(*mut CmId);
        fn rdma_connect(*mut CmId, *mut ConnParam) -> c_int;
        fn rdma_accept(*mut CmId, *mut ConnParam) -> c_int;
        fn rdma_reject(*mut CmId, *const u8, u8) -> c_int;
        fn rdma_disconnect(*mut CmId) -> c_int;
        fn rdma_get_cm_event(*mut EventChannel, *mut *mut CmEvent) -> c_int;
        fn rdma_ack_cm_event(*mut CmEvent) -> c_int;
        fn rdma_event_str(c_uint) -> *const libc::c_char;
    }
}

impl Api {
    /// Loads the libraries once. A failure is not remembered, so they can be installed under a running process.
    pub fn load() -> Result<&'static Api, Error> {
        static API: OnceLock<Api> = OnceLock::new();
        if let Some(api) = API.get() {
            return Ok(api);
        }
        let api = Api::open()?;
        Ok(API.get_or_init(|| api))
    }
}

fn open_library(name: &CStr) -> Result<NonNull<c_void>, Error> {
    // SAFETY: `name` is a C string, and rdma-core's initializers have no preconditions.
    let library = unsafe { libc::dlopen(name.as_ptr(), libc::RTLD_NOW) };
    NonNull::new(library).ok_or_else(loader_error)
}

/// Finds the default version of a symbol. `name` ends with a zero byte.
fn find(library: NonNull<c_void>, name: &str) -> Result<NonNull<c_void>, Error> {
    assert!(name.ends_with('\0'));
    // SAFETY: the library is open, and `name` is a C string.
    NonNull::new(unsafe { libc::dlsym(library.as_ptr(), name.as_ptr().cast()) }).ok_or_else(loader_error)
}

fn loader_error() -> Error {
    // SAFETY: dlerror returns null or a C string, which stays valid until this thread calls the loader again.
    Error::NoLibraries(unsafe { text(libc::dlerror()) })
}

/// Copies a C string.
///
/// # Safety
/// `string` is null or a valid C string.
pub unsafe fn text(string: *const libc::c_char) -> String {
    if string.is_null() {
        return "unknown error".into();
    }
    // SAFETY: by the caller's promise.
    unsafe { CStr::from_ptr(string) }.to_string_lossy().into_owned()
}

/// Adds what was being done to an error.
pub fn failure(action: &str, why: io::Error) -> io::Error {
    io::Error::new(why.kind(), format!("cannot {action}: {why}"))
}

/// Checks the result of a function that returns -1 and sets `errno`, or returns an error number.
pub fn check(action: &str, result: c_int) -> io::Result<()> {
    match result {
        0 => Ok(()),
        ..0 => Err(failure(action, io::Error::last_os_error())),
        errno => Err(failure(action, io::Error::from_raw_os_error(errno))),
    }
}

/// Checks the result of a function that returns null and sets `errno`.
pub fn created<T>(action: &str, result: *mut T) -> io::Result<*mut T> {
    if result.is_null() { Err(failure(action, io::Error::last_os_error())) } else { Ok(result) }
}

/// Makes reads of events return `WouldBlock` instead of waiting.
pub fn set_nonblocking(fd: c_int) -> io::Result<()> {
    // SAFETY: F_SETFL takes no pointer.
    check("make an event channel non-blocking", unsafe { libc::fcntl(fd, libc::F_SETFL, libc::O_NONBLOCK) })
}
