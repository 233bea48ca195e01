//! The MOUNT program (RFC 1813, appendix I), which turns a path into a file handle. It keeps no list of mounts.

use std::sync::Arc;
use std::time::Instant;

use gateway::{Caller, FileKind, Ino};
use onc_rpc::xdr::Encoder;
use onc_rpc::{AUTH_SYS, Call, Program, Rejection, ReplyFuture};

use crate::v3::{PROTOCOL, VERSION};
use crate::{Exports, HANDLE_LEN, Status};

const PROGRAM: u32 = 100_005;

pub(crate) const MNT: u32 = 1;
const DUMP: u32 = 2;
const UMNT: u32 = 3;
const UMNTALL: u32 = 4;
const EXPORT: u32 = 5;

const PATH_MAX: usize = 1024;

/// The errors of a lookup that `mountstat3` defines too, with the same numbers.
const LOOKUP_ERRORS: [Status; 5] =
    [Status::NOENT, Status::ACCES, Status::NOTDIR, Status::INVAL, Status::NAMETOOLONG];

pub(crate) struct Mount(pub Arc<Exports>);

impl Mount {
    async fn answer(&self, call: &Call) -> Result<Encoder, Rejection> {
        let mut out = Encoder::new();
        match call.header.procedure {
            MNT => self.mount(&self.0.caller(call), call.args().opaque(PATH_MAX)?, &mut out).await,
            EXPORT => self.list_exports(&mut out),
            DUMP => {
                out.bool(false);
            }
            UMNT | UMNTALL => {}
            _ => return Err(Rejection::UnknownProcedure),
        }
        Ok(out)
    }

    async fn mount(&self, caller: &Caller, path: &[u8], out: &mut Encoder) {
        let started = Instant::now();
        let found = self.find(caller, path).await;
        let status = found.err().unwrap_or(Status::OK);
        self.0.gateway.metrics().request(PROTOCOL, "MNT", status.name(), started.elapsed());
        match found {
            Ok(handle) => out.u32(status.0).opaque(&handle).u32s(&[AUTH_SYS]),
            Err(_) if LOOKUP_ERRORS.contains(&status) => out.u32(status.0),
            Err(_) => out.u32(Status::IO.0),
        };
    }

    /// Resolves `/EXPORT/DIRECTORY/...`. Symbolic links are not followed, and `..` does not leave the volume.
    async fn find(&self, caller: &Caller, path: &[u8]) -> Result<[u8; HANDLE_LEN], Status> {
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let export = names.next().and_then(|name| str::from_utf8(name).ok());
        let volume = export.and_then(|name| self.0.gateway.volume(name)).ok_or(Status::NOENT)?;
        let mut directory = Ino::ROOT;
        for name in names {
            let attr = volume.lookup(caller, directory, name).await?;
            if attr.kind != FileKind::Directory {
                return Err(Status::NOTDIR);
            }
            directory = attr.ino;
        }
        Ok(crate::handle(volume, directory))
    }

    fn list_exports(&self, out: &mut Encoder) {
        for volume in self.0.gateway.volumes() {
            // Each with an empty list of client groups.
            out.bool(true).opaque(format!("/{}", volume.name()).as_bytes()).bool(false);
        }
        out.bool(false);
    }
}

impl Program for Mount {
    fn id(&self) -> (u32, u32) {
        (PROGRAM, VERSION)
    }

    /// Any user may run `showmount`. Only a handle gives access.
    fn allows_any_port(&self, call: &Call) -> bool {
        matches!(call.header.procedure, EXPORT | DUMP)
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(self.answer(call))
    }
}
