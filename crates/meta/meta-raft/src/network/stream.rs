//! Pipelined replication: new entries are sent to a follower without waiting for its answers to earlier ones.
//!
//! Each request is an ordinary append, so the follower can be of any release. The transport keeps no order. A request that
//! overtakes its predecessor gets a conflict, which openraft must not see: it would take it for a follower that has lost entries.
//! Such a request is sent again once its predecessor has been acknowledged.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{MaybeDone, maybe_done};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::EntryPayload;
use openraft::base::BoxFuture;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use openraft_rt::{AsyncRuntime, Select2};

use super::Network;
use crate::raft_types::{EntryT, LogIdT, Types};
use crate::rows::RowStore;
use crate::runtime::Rt;

/// No further request is sent while so many entries, or so many bytes of them, are in flight. A follower checks its log's space
/// before it takes a request, without counting the others that it has just taken.
const ENTRIES_MAX: usize = 32;
const BYTES_MAX: usize = 256 << 10;

/// How long the news of a commit waits for the next entry to carry it. A request of its own would double the messages and
/// wake-ups of a program that syncs in a loop. No caller waits for followers to apply an entry.
const COMMIT_DELAY: Duration = Duration::from_millis(10);

type Append = AppendEntriesRequest<Types>;
type Answer = Result<AppendEntriesResponse<Types>, RPCError<Types>>;

/// A request in flight.
struct Sent {
    append: Append,
    /// It was sent before its predecessor was acknowledged.
    may_be_early: bool,
    answer: MaybeDone<BoxFuture<'static, Answer>>,
}

/// Sends openraft's requests for one follower, and returns the results in their order.
pub(super) struct AppendStream<R, S> {
    network: Arc<Network<R>>,
    /// `None` once no further request may be sent.
    input: Option<S>,
    sent: VecDeque<Sent>,
    /// The index behind the entries of the last request, if it had any.
    after_entries: Option<u64>,
}

impl<R: RowStore, S: Stream<Item = Append> + Send + Unpin> AppendStream<R, S> {
    pub(super) fn new(network: Network<R>, input: S) -> Self {
        AppendStream {
            network: Arc::new(network),
            input: Some(input),
            sent: VecDeque::new(),
            after_entries: None,
        }
    }

    /// The next result. There is none after a failure, or after the last request.
    pub(super) async fn next_result(&mut self) -> Option<Result<StreamAppendResult<Types>, RPCError<Types>>> {
        while self.input.is_some() || !self.sent.is_empty() {
            let (log, has_room) = (Arc::clone(&self.network.log), self.has_room());
            let unsent = self.sent.back().map(|sent| last_of(&sent.append).map_or(0, |last| last.index + 1));
            let after_entries = self.after_entries;
            let input = self.input.as_mut().filter(|_| has_room);
            let request = async move {
                let Some(input) = input else { return pending().await };
                // Otherwise openraft would add a request without entries for each commit.
                if let Some(index) = unsent {
                    log.has_entry(index).await;
                } else if let Some(index) = after_entries {
                    let _ = Rt::timeout(COMMIT_DELAY, log.has_entry(index)).await;
                }
                input.next().await
            };
            // Both waits are cancel safe: their state is in `sent` and `input`.
            let event = Rt::select2(first_answer(&mut self.sent), request).await;
            match event {
                Select2::Second(Some(append)) => self.send(append),
                Select2::Second(None) => self.input = None,
                Select2::First((sent, Ok(AppendEntriesResponse::Conflict))) if sent.may_be_early => {
                    self.resend_from(sent.append);
                }
                // openraft would take this for an answer to the next request too, which ends at the same entry. It would
                // then extend the leader's lease from a time of which the follower has promised nothing.
                Select2::First((_, Ok(AppendEntriesResponse::Success)))
                    if self.sent.front().is_some_and(|next| next.append.entries.is_empty()) => {}
                Select2::First((Sent { append, .. }, answer)) => {
                    if !matches!(answer, Ok(AppendEntriesResponse::Success)) {
                        self.input = None;
                        self.sent.clear();
                    }
                    let (before, last) = (append.prev_log_id, last_of(&append));
                    return Some(answer.map(|answer| answer.into_stream_result(before, last)));
                }
            }
        }
        None
    }

    fn has_room(&self) -> bool {
        let entries = self.sent.iter().flat_map(|sent| &sent.append.entries);
        entries.clone().count().max(self.sent.len()) < ENTRIES_MAX
            && entries.map(bytes_of).sum::<usize>() < BYTES_MAX
    }

    fn send(&mut self, append: Append) {
        let (network, request) = (Arc::clone(&self.network), append.clone());
        let answer: BoxFuture<'static, Answer> = Box::pin(async move { network.send_entries(request).await });
        let may_be_early = !self.sent.is_empty();
        self.after_entries = append.entries.last().map(|entry| entry.log_id.index + 1);
        self.sent.push_back(Sent { append, may_be_early, answer: maybe_done(answer) });
    }

    /// Sends a request again that came too early. Those behind it were refused too, so their entries go with it.
    fn resend_from(&mut self, mut append: Append) {
        tracing::debug!(follower = self.network.to, "resending entries that overtook earlier ones");
        for Sent { append: later, .. } in self.sent.drain(..) {
            append.entries.extend(later.entries);
            append.leader_commit = later.leader_commit;
        }
        self.send(append);
    }
}

/// Drives all requests, and removes the first one once it has its answer.
async fn first_answer(sent: &mut VecDeque<Sent>) -> (Sent, Answer) {
    let answer = poll_fn(|context| {
        for sent in sent.iter_mut() {
            let _ = sent.answer.poll_unpin(context);
        }
        let answer = sent.front_mut().and_then(|first| Pin::new(&mut first.answer).take_output());
        answer.map_or(Poll::Pending, Poll::Ready)
    })
    .await;
    (sent.pop_front().expect("the first request was answered"), answer)
}

/// The entry up to which the follower's log matches if it accepts the request.
fn last_of(append: &Append) -> Option<LogIdT> {
    append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id)
}

fn bytes_of(entry: &EntryT) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}
