//! READDIR and READDIRPLUS.

use gateway::{DirEntry, Volume};
use onc_rpc::xdr::{DecodeError, Decoder, Encoder, UNIT, opaque_size};

use crate::v3::attributes::{EncodeAttributes, FATTR_SIZE};
use crate::v3::operation::Operation;
use crate::{HANDLE_LEN, Status};

/// The largest page of a listing, in bytes.
pub(crate) const PAGE_MAX: usize = 128 << 10;

/// Cookies stay valid for the life of a directory, so there is nothing to verify.
const COOKIE_VERIFIER: [u8; 8] = [0; 8];

/// The size of an entry with a short name: a marker, the file ID, the name and the cookie.
const ENTRY_SIZE: usize = UNIT + 8 + opaque_size(8) + 8;

/// What READDIRPLUS adds to an entry: optional attributes and an optional handle.
const PLUS_SIZE: usize = UNIT + FATTR_SIZE + UNIT + opaque_size(HANDLE_LEN);

/// The marker that ends the list, and the end-of-directory flag.
const TRAILER_SIZE: usize = 2 * UNIT;

/// The part of a directory that a client asks for.
pub(crate) struct Page {
    /// The limit for the results, in bytes.
    pub size: usize,
    after: u64,
    is_plus: bool,
}

impl Page {
    pub fn decode(input: &mut Decoder<'_>, is_plus: bool) -> Result<Page, DecodeError> {
        let (after, _verifier) = (input.u64()?, input.u64()?);
        if is_plus {
            // A hint that Linux's server ignores too.
            let _dircount = input.u32()?;
        }
        Ok(Page { size: PAGE_MAX.min(input.u32()? as usize), after, is_plus })
    }

    /// About how many entries fit.
    fn capacity(&self) -> u32 {
        self.size.div_ceil(ENTRY_SIZE + if self.is_plus { PLUS_SIZE } else { 0 }).max(1) as u32
    }

    fn encode_entry(&self, volume: &Volume, entry: &DirEntry) -> Encoder {
        let mut out = Encoder::new();
        out.bool(true).u64(entry.ino.0).opaque(&entry.name).u64(entry.cookie);
        if self.is_plus {
            // A caller who may not search the directory gets no attributes, and must not get a handle either.
            out.post_op(volume, entry.attr.as_ref()).bool(entry.attr.is_some());
            if entry.attr.is_some() {
                out.opaque(&crate::handle(volume, entry.ino));
            }
        }
        out
    }
}

impl Operation<'_> {
    pub async fn list(&self, page: Page, out: &mut Encoder) -> Result<(), Status> {
        // Attributes first. If they were newer than the entries, a client would cache a stale listing as current.
        let attr = self.volume.getattr(self.ino).await?;
        let listing =
            self.volume.readdir(&self.caller, self.ino, page.after, page.capacity(), page.is_plus).await?;
        let limit = out.len() + page.size;
        out.post_op(self.volume, Some(&attr)).fixed(&COOKIE_VERIFIER);
        let mut listed = 0;
        for entry in listing.entries.iter().map(|entry| page.encode_entry(self.volume, entry)) {
            if out.len() + entry.len() + TRAILER_SIZE > limit {
                break;
            }
            out.append(entry);
            listed += 1;
        }
        if listed == 0 && !listing.entries.is_empty() {
            return Err(Status::TOOSMALL);
        }
        out.bool(false).bool(listing.eof && listed == listing.entries.len());
        Ok(())
    }
}
