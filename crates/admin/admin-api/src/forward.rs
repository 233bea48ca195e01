//! Carries a call from the operator to the metadata leader as RPC messages, and its reply back in parts.
//!
//! A message is a JSON `Step`. Its answer is the HTTP status (2 bytes), the ticket for the next part or 0 (8 bytes), both
//! big-endian, and a part of the body. A ticket works once, so a repeated message breaks the reply off and never skips a part.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Either};
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::message::{Call, HttpError, Reply, reply};
use crate::stream::streamed;

/// The most bytes of a body in one answer.
const PART_MAX: usize = 1 << 20;

/// The most unfinished replies, and how long each waits for its caller.
const UNFINISHED_MAX: usize = 16;
const ABANDONED: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
enum Step {
    Get {
        path: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        query: String,
    },
    Post {
        path: String,
        body: String,
    },
    Next {
        ticket: u64,
    },
}

struct Unfinished {
    reply: Reply,
    /// What was taken from its body and not sent yet.
    rest: Bytes,
    since: Instant,
}

/// The leader's side: the replies whose next part has not been requested yet.
#[derive(Default)]
pub struct Forwarded(Mutex<HashMap<u64, Unfinished>>);

impl Forwarded {
    /// Answers a message. `serve` answers the call in it.
    pub async fn answer<F: Future<Output = Reply>>(
        &self,
        message: &[u8],
        serve: impl FnOnce(Call) -> F,
    ) -> Vec<u8> {
        self.unfinished().retain(|_, one| one.since.elapsed() < ABANDONED);
        let part = match serde_json::from_slice(message) {
            Ok(Step::Get { path, query }) => {
                self.part(serve(Call { query, ..Call::get(&path) }).await, Bytes::new()).await
            }
            Ok(Step::Post { path, body }) => {
                let call = Call { method: Method::POST, body: body.into(), ..Call::get(&path) };
                self.part(serve(call).await, Bytes::new()).await
            }
            Ok(Step::Next { ticket }) => {
                let found = self.unfinished().remove(&ticket);
                match found {
                    Some(Unfinished { reply, rest, .. }) => self.part(reply, rest).await,
                    None => Err(HttpError::unavailable("the transfer was interrupted; try again")),
                }
            }
            Err(error) => Err(HttpError::malformed(error)),
        };
        part.unwrap_or_else(|failure| encode(failure.status, 0, failure.why.as_bytes()))
    }

    async fn part(&self, mut reply: Reply, mut rest: Bytes) -> Result<Vec<u8>, HttpError> {
        let (status, mut part) = (reply.status(), Vec::new());
        while part.len() < PART_MAX {
            if rest.is_empty() {
                let Some(frame) = reply.body_mut().frame().await else { return Ok(encode(status, 0, &part)) };
                rest = frame.map_err(HttpError::unavailable)?.into_data().unwrap_or_default();
            }
            part.extend_from_slice(&rest.split_to(rest.len().min(PART_MAX - part.len())));
        }
        let mut unfinished = self.unfinished();
        if unfinished.len() >= UNFINISHED_MAX {
            return Err(HttpError::unavailable("too many transfers are in progress; try again"));
        }
        // The hasher's keys are random, so another leader does not know this ticket.
        let ticket = RandomState::new().hash_one(0) | 1;
        unfinished.insert(ticket, Unfinished { reply, rest, since: Instant::now() });
        Ok(encode(status, ticket, &part))
    }

    fn unfinished(&self) -> MutexGuard<'_, HashMap<u64, Unfinished>> {
        self.0.lock()
    }
}

/// The operator's side: sends a GET or POST call through `exchange`, which returns the answer to a message.
pub async fn send<F>(
    call: Call,
    exchange: impl Fn(Vec<u8>) -> F + Send + Sync + 'static,
) -> Result<Reply, HttpError>
where
    F: Future<Output = Result<Vec<u8>, HttpError>> + Send,
{
    let ask = move |step: Step| exchange(serde_json::to_vec(&step).expect("a step serializes to JSON"));
    let first = match call.method {
        Method::GET => Step::Get { path: call.path, query: call.query },
        _ => Step::Post { path: call.path, body: String::from_utf8_lossy(&call.body).into_owned() },
    };
    let (mut ticket, mut part) = decode(ask(first).await?)?;
    let (parts, body) = streamed();
    tokio::spawn(async move {
        while parts.send(part).await.is_ok() {
            if ticket == 0 {
                return;
            }
            match ask(Step::Next { ticket }).await.and_then(decode) {
                Ok(next) => (ticket, part) = next,
                Err(failure) => return parts.fail(std::io::Error::other(failure)).await,
            }
        }
        // A caller that has only paused must not take the end for that of a complete body.
        parts.fail(std::io::ErrorKind::TimedOut.into()).await;
    });
    Ok(reply(StatusCode::OK, "application/octet-stream", "").map(|_| Either::Right(body)))
}

fn encode(status: StatusCode, ticket: u64, part: &[u8]) -> Vec<u8> {
    [&status.as_u16().to_be_bytes()[..], &ticket.to_be_bytes(), part].concat()
}

/// The ticket and the part in a successful answer.
fn decode(answer: Vec<u8>) -> Result<(u64, Vec<u8>), HttpError> {
    let split = || {
        let (status, rest) = answer.split_first_chunk()?;
        let (ticket, part) = rest.split_first_chunk()?;
        Some((StatusCode::from_u16(u16::from_be_bytes(*status)).ok()?, u64::from_be_bytes(*ticket), part))
    };
    match split() {
        Some((StatusCode::OK, ticket, part)) => Ok((ticket, part.to_vec())),
        Some((status, _, part)) => Err(HttpError::of_response(status, part)),
        None => Err(HttpError::unavailable("the metadata leader sent a malformed answer")),
    }
}
