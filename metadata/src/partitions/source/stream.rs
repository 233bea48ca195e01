//! The caller's side of an answer in several parts. All parts come from one server, and any gap fails the whole answer.

use std::time::Duration;

use namespace::Batch;
use remote::ServerCall;
use tokio::sync::mpsc;

use super::answers::EXPIRY;
use super::messages::{self, End, Part, Request};
use super::places::Servers;
use super::{Indexed, Need, Unread};

/// The timeout for one part.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two calls that keep a stream open.
const KEEP_INTERVAL: Duration = Duration::from_secs(EXPIRY.as_secs() / 6);

pub(super) struct Stream {
    servers: Servers,
    address: String,
    call: ServerCall,
    id: u64,
    /// The number of the next part.
    number: u64,
}

impl Stream {
    /// Returns the first part too.
    pub(super) async fn open(
        servers: &Servers,
        call: ServerCall,
        need: Need,
        subject: Vec<u8>,
    ) -> Result<(Stream, Part), Unread> {
        let (address, answer) = servers.ask_any(call, &Request::Open { need, subject }.to_bytes()).await?;
        let mut stream = Stream { servers: servers.clone(), address, call, id: 0, number: 0 };
        let first = stream.accept(&answer)?;
        Ok((stream, first))
    }

    /// The bytes of all parts.
    pub(super) async fn gather(mut self, first: Part) -> Result<Vec<u8>, Unread> {
        let Part { mut end, mut bytes, .. } = first;
        while end == End::More {
            let part = self.fetch().await?;
            bytes.extend(part.bytes);
            end = part.end;
        }
        Ok(bytes)
    }

    /// The rows of all parts. A task fetches them a little ahead, and keeps the stream open until the result is dropped: a backup
    /// may be busy with other partitions for a long time.
    pub(super) fn batches(mut self, first: Part) -> Batches {
        let (sender, parts) = mpsc::channel(1);
        let servers = self.servers.clone();
        tokio::spawn(async move {
            let mut part = Ok(first);
            loop {
                let has_more = part.as_ref().is_ok_and(|part| part.end == End::More);
                let Some(room) = self.wait_for_room(&sender, has_more).await else { break };
                room.send(part);
                if !has_more {
                    break;
                }
                part = self.fetch().await;
            }
            // Otherwise it expires.
            let _ = self.send(&Request::Close { stream: self.id }).await;
        });
        Batches { servers, parts: Some(parts) }
    }

    /// `None` if the receiver is gone.
    async fn wait_for_room<'a, T>(
        &self,
        sender: &'a mpsc::Sender<T>,
        has_more: bool,
    ) -> Option<mpsc::Permit<'a, T>> {
        loop {
            match tokio::time::timeout(KEEP_INTERVAL, sender.reserve()).await {
                Ok(room) => return room.ok(),
                // If the stream is lost, the next part fails.
                Err(_) if has_more => drop(self.send(&Request::Keep { stream: self.id }).await),
                Err(_) => {}
            }
        }
    }

    async fn fetch(&mut self) -> Result<Part, Unread> {
        let answer = self.send(&Request::Next { stream: self.id, number: self.number }).await?;
        self.accept(&answer)
    }

    fn accept(&mut self, answer: &[u8]) -> Result<Part, Unread> {
        let is_next = |part: &Part| {
            part.number == self.number
                && (self.number == 0 || part.stream == self.id && part.end != End::Unknown)
        };
        let Some(part) = Part::parse(answer).filter(is_next) else {
            return Err(self
                .servers
                .unread(format_args!("{} did not send part {}", self.address, self.number)));
        };
        (self.id, self.number) = (part.stream, self.number + 1);
        Ok(part)
    }

    async fn send(&self, request: &Request) -> Result<Vec<u8>, Unread> {
        let answer = self.servers.send(&self.address, self.call, request.to_bytes(), TIMEOUT).await;
        answer.map_err(|error| self.servers.failed(&self.address, &error))
    }
}

/// The rows of a stream, in batches that are not empty. It ends after the last part, or after an error. Iterating blocks.
pub(super) struct Batches {
    servers: Servers,
    parts: Option<mpsc::Receiver<Result<Part, Unread>>>,
}

impl Iterator for Batches {
    type Item = Result<Indexed<Batch>, Unread>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let mut parts = self.parts.take()?;
            let part = match parts.blocking_recv() {
                Some(Ok(part)) => part,
                Some(Err(unread)) => return Some(Err(unread)),
                None => return Some(Err(self.servers.unread("this server is stopping"))),
            };
            let Some(value) = messages::rows(&part.bytes) else {
                return Some(Err(self.servers.unread("its rows arrived damaged")));
            };
            self.parts = (part.end == End::More).then_some(parts);
            if !value.is_empty() {
                return Some(Ok(Indexed { index: part.index, value }));
            }
        }
    }
}
