//! Replaces the signatures in the `aws-chunked` body of a request that was signed again.
//!
//! Only a valid signature is replaced. Anything else passes unchanged, and s3s refuses it.

use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use s3s::{Body, StdError};

use super::body::{BodyError, chunk_size};
use super::signature::{Chain, is_same, sha256};

const SIGNATURE_LEN: usize = 64;

const LINE_END: usize = b"\r\n".len();

const TRAILER_SIGNATURE: &str = "x-amz-trailer-signature";

/// The bytes of all trailers.
const TRAILERS_MAX: usize = 16 << 10;

/// The signatures that the client has made, and those that s3s expects.
pub(super) struct Chains {
    pub(super) old: Chain,
    pub(super) new: Chain,
}

struct Chunks {
    chains: Chains,
    received: BytesMut,
    is_in_trailers: bool,
}

/// `body` must have passed [`super::body::limit`], which bounds its chunks.
pub(super) fn sign_again(body: Body, chains: Chains) -> Body {
    let chunks = Chunks { chains, received: BytesMut::new(), is_in_trailers: false };
    let pieces = stream::try_unfold(Some((body, chunks)), |state| async move {
        let Some((mut body, mut chunks)) = state else { return Ok::<_, StdError>(None) };
        loop {
            if let Some(chunk) = chunks.next()? {
                return Ok(Some((chunk, Some((body, chunks)))));
            }
            match body.try_next().await? {
                Some(piece) => chunks.received.extend_from_slice(&piece),
                None => return Ok(Some((chunks.rest(), None))),
            }
        }
    });
    Body::http_body_unsync(StreamBody::new(pieces.map_ok(Frame::data)))
}

impl Chunks {
    /// The next chunk with its framing, once all of it has arrived.
    fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        if self.is_in_trailers {
            return if self.received.len() > TRAILERS_MAX { Err(BodyError::Framing) } else { Ok(None) };
        }
        let Some(line) = self.received.iter().position(|&byte| byte == b'\n').map(|at| at + 1) else {
            return Ok(None);
        };
        let size = chunk_size(&self.received[..line]).ok_or(BodyError::Framing)? as usize;
        let len = if size == 0 { line } else { line + size + LINE_END };
        if self.received.len() < len {
            return Ok(None);
        }
        self.is_in_trailers = size == 0;
        let mut chunk = self.received.split_to(len);
        let hash = sha256(&chunk[line..line + size]);
        let start = line.checked_sub(SIGNATURE_LEN + LINE_END).ok_or(BodyError::Framing)?;
        let signature = &mut chunk[start..start + SIGNATURE_LEN];
        if is_same(self.chains.old.sign_chunk(&hash), signature) {
            signature.copy_from_slice(self.chains.new.sign_chunk(&hash).as_bytes());
        }
        Ok(Some(chunk.freeze()))
    }

    /// The trailers, or what has arrived of a chunk that was cut off.
    fn rest(self) -> Bytes {
        let text = str::from_utf8(&self.received).ok().filter(|_| self.is_in_trailers).unwrap_or_default();
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        let (signatures, mut trailers): (Vec<_>, Vec<_>) = fields
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim()))
            .partition(|(name, _)| name == TRAILER_SIGNATURE);
        trailers.sort_by(|a, b| a.0.cmp(&b.0));
        let lines: Vec<_> = trailers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let hash = sha256(lines.concat().as_bytes());
        match signatures[..] {
            [(_, signature)] if is_same(&self.chains.old.sign_trailers(&hash), signature.as_bytes()) => {
                text.replace(signature, &self.chains.new.sign_trailers(&hash)).into()
            }
            _ => Bytes::copy_from_slice(&self.received),
        }
    }
}
