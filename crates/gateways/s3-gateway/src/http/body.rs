//! Limits on request bodies.
//!
//! s3s keeps each chunk of an `aws-chunked` body in memory, whatever its size. Signed chunks are therefore limited.
//! Unsigned chunks are split instead, because some SDKs send a whole object as one.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame};
use s3s::{Body, HttpRequest, StdError};

use super::connections::IDLE_MAX;

/// The largest signed chunk. SDKs use 64 to 128 KiB.
const SIGNED_CHUNK_MAX: u64 = 1 << 20;

/// The longest line before a chunk: its size and signature.
const LINE_MAX: usize = 128;

/// Shorter pieces are copied, so that each does not keep a whole read buffer alive.
const SHORT_PIECE: usize = 4 << 10;

const LINE_END: &[u8] = b"\r\n";

/// Why a body was given up.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the client sent nothing for {IDLE_MAX:?}")]
    Idle,
    #[error("its aws-chunked encoding is invalid")]
    Framing,
    #[error("a signed chunk may have {SIGNED_CHUNK_MAX} bytes")]
    ChunkTooLarge,
}

/// Applies the limits to a request's body.
pub(super) fn limit(request: HttpRequest) -> HttpRequest {
    if request.body().is_end_stream() {
        return request;
    }
    let mut encoding = request.headers().get_all("x-amz-content-sha256").iter();
    let encoding = encoding.find_map(|value| value.as_bytes().strip_prefix(b"STREAMING-"));
    let chunks = encoding.map(|kind| Chunks::new(!kind.starts_with(b"UNSIGNED")));
    request.map(|body| {
        let pieces =
            stream::try_unfold((body, chunks, Bytes::new()), |(mut body, mut chunks, mut rest)| async move {
                if rest.is_empty() {
                    drop(rest);
                    let Some(piece) = next_piece(&mut body).await? else { return Ok(None) };
                    rest = piece;
                }
                let pieces = match &mut chunks {
                    Some(chunks) => chunks.advance(&mut rest)?,
                    None => vec![std::mem::take(&mut rest)],
                };
                Ok::<_, StdError>(Some((stream::iter(pieces).map(Ok::<_, StdError>), (body, chunks, rest))))
            });
        Body::http_body_unsync(StreamBody::new(pieces.try_flatten().map_ok(Frame::data)))
    })
}

async fn next_piece(body: &mut Body) -> Result<Option<Bytes>, StdError> {
    let piece = tokio::time::timeout(IDLE_MAX, body.try_next()).await.map_err(|_| BodyError::Idle)??;
    Ok(piece.map(|piece| if piece.len() < SHORT_PIECE { Bytes::copy_from_slice(&piece) } else { piece }))
}

/// Follows the framing of an `aws-chunked` body.
struct Chunks {
    is_signed: bool,
    state: State,
    line: Vec<u8>,
}

#[derive(Clone, Copy)]
enum State {
    Size,
    Data { left: u64 },
    DataEnd,
    Trailers,
}

impl Chunks {
    fn new(is_signed: bool) -> Chunks {
        Chunks { is_signed, state: State::Size, line: Vec::new() }
    }

    /// Consumes the start of `input`, and returns what s3s gets for it.
    fn advance(&mut self, input: &mut Bytes) -> Result<Vec<Bytes>, BodyError> {
        match self.state {
            _ if input.is_empty() => Ok(Vec::new()),
            State::Trailers => Ok(vec![std::mem::take(input)]),
            State::Size | State::DataEnd => Ok(self.advance_in_line(input)?.into_iter().collect()),
            State::Data { left } => {
                let len = left.min(input.len() as u64);
                let data = input.split_to(len as usize);
                self.state = if len == left { State::DataEnd } else { State::Data { left: left - len } };
                Ok(if self.is_signed {
                    vec![data]
                } else {
                    vec![format!("{len:x}\r\n").into(), data, LINE_END.into()]
                })
            }
        }
    }

    fn advance_in_line(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, BodyError> {
        let len = input.iter().position(|&byte| byte == b'\n').map_or(input.len(), |at| at + 1);
        if self.line.len() + len > LINE_MAX {
            return Err(BodyError::Framing);
        }
        self.line.extend_from_slice(&input.split_to(len));
        if !self.line.ends_with(b"\n") {
            return Ok(None);
        }
        let line = std::mem::take(&mut self.line);
        self.state = match (self.state, chunk_size(&line)) {
            (State::DataEnd, _) if line == LINE_END => State::Size,
            (State::Size, Some(0)) => State::Trailers,
            (State::Size, Some(size)) if self.is_signed && size > SIGNED_CHUNK_MAX => {
                return Err(BodyError::ChunkTooLarge);
            }
            (State::Size, Some(left)) => State::Data { left },
            _ => return Err(BodyError::Framing),
        };
        Ok((self.is_signed || matches!(self.state, State::Trailers)).then(|| line.into()))
    }
}

pub(super) fn chunk_size(line: &[u8]) -> Option<u64> {
    let line = str::from_utf8(line.strip_suffix(LINE_END)?).ok()?;
    u64::from_str_radix(line.split(';').next()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::{BodyError, Bytes, Chunks};

    fn pass(is_signed: bool, body: &'static str, piece_len: usize) -> Result<String, BodyError> {
        let (mut chunks, mut output) = (Chunks::new(is_signed), Vec::new());
        for mut piece in body.as_bytes().chunks(piece_len).map(Bytes::from_static) {
            while !piece.is_empty() {
                output.extend(chunks.advance(&mut piece)?.concat());
            }
        }
        Ok(String::from_utf8(output).unwrap())
    }

    #[test]
    fn signed_chunks_pass_unchanged_up_to_their_limit() {
        let body = "3;chunk-signature=a\r\n\n\r\n\r\n0;chunk-signature=b\r\nname:value\r\n\r\n";
        for piece_len in 1..=body.len() {
            assert_eq!(pass(true, body, piece_len).unwrap(), body);
        }
        assert_eq!(pass(true, "100001;chunk-signature=a\r\n", 9), Err(BodyError::ChunkTooLarge));
    }

    #[test]
    fn unsigned_chunks_are_split_as_they_arrive() {
        assert_eq!(
            pass(false, "5\r\nabcde\r\n0\r\nt:v\r\n", 5).unwrap(),
            "2\r\nab\r\n3\r\ncde\r\n0\r\nt:v\r\n"
        );
        assert_eq!(pass(false, "1\r\nab\r\n", 5), Err(BodyError::Framing));
    }
}
