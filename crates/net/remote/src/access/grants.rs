//! An agent's cache of the claims that the leader has confirmed.
//!
//! A grant has no timeout, so mounts keep reading while there is no leader, and a busy mount never waits for a renewal. It ends
//! when the leader refuses the claim, about a second after the event. Refusals are not cached: a session can open at any time.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use device::IoVec;
use parking_lot::Mutex;
use prost::Message as _;
use rpc::{CallError, Link, Message, RefusedCode, RetryPolicy};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::messages::{AccessCall, AccessDone, ClaimHead, Position};
use super::{CLAIMS_MAX, Claim, Verdict};
use crate::kind;
use crate::messages::{HereDone, decode};

/// How long a call waits for the leader. It covers an election; after it the caller tries other agents.
const VERDICT_WITHIN: Duration = Duration::from_secs(5);

/// How long the first question waits for a heartbeat's answer, which tells whether the leader knows the call.
const LEADER_KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// The backoff after a question that failed.
const PAUSE: Duration = Duration::from_millis(100);

/// What the agent knows about the leader.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Leader {
    #[default]
    Unknown,
    /// The leader runs release 0.1, which allows every claim.
    Old,
    /// The agent knows the leader's access changes up to this position.
    At(Position),
}

#[derive(Default)]
struct State {
    leader: Leader,
    granted: HashSet<Claim>,
    /// Grants that may have ended. They hold until the leader has answered.
    doubtful: HashSet<Claim>,
    /// Claims without a grant, and the calls that wait for them.
    waiting: HashMap<Claim, Vec<oneshot::Sender<Verdict>>>,
    /// Claims for which a put has waited in vain, with the time when the last one failed.
    overdue: HashMap<Claim, Instant>,
    /// Counts the heartbeats that reported a change.
    changes: u64,
}

/// The claims of one question to the leader.
struct Question {
    claims: Vec<(Claim, Vec<oneshot::Sender<Verdict>>)>,
    /// [`State::changes`] before it was sent.
    changes: u64,
}

/// The grants of an agent.
#[derive(Default)]
pub(crate) struct Grants {
    state: Mutex<State>,
    has_questions: Notify,
    has_leader: Notify,
}

impl Grants {
    /// Whether a call can be served without asking.
    pub(crate) fn allow(&self, claim: &Claim) -> bool {
        let state = self.state.lock();
        state.leader == Leader::Old || state.granted.contains(claim)
    }

    /// The verdict of a question that is sent after this call began; `None` if no leader answers in time.
    pub(crate) async fn ask(&self, claim: Claim) -> Option<Verdict> {
        let verdict = self.state.lock().wait_for(claim);
        self.has_questions.notify_one();
        tokio::time::timeout(VERDICT_WITHIN, verdict).await.ok()?.ok()
    }

    /// As [`Grants::ask`], for a put. A waiting put holds up the other writes on its link, so once one has waited in vain, those
    /// that follow it fail at once. They still repeat the question.
    pub(crate) async fn ask_for_put(&self, claim: Claim) -> Option<Verdict> {
        let is_overdue =
            self.state.lock().overdue.get(&claim).is_some_and(|at| at.elapsed() < VERDICT_WITHIN);
        if is_overdue {
            drop(self.state.lock().wait_for(claim.clone()));
            self.has_questions.notify_one();
        } else if let Some(verdict) = self.ask(claim.clone()).await {
            return Some(verdict);
        }
        let overdue = &mut self.state.lock().overdue;
        if !is_overdue {
            overdue.retain(|_, at| at.elapsed() < VERDICT_WITHIN);
            overdue.insert(claim, Instant::now());
        } else if let Some(at) = overdue.get_mut(&claim) {
            *at = Instant::now();
        }
        None
    }

    /// The position to send with the next heartbeat.
    pub(crate) fn position(&self) -> Option<Position> {
        match self.state.lock().leader {
            Leader::At(position) => Some(position),
            Leader::Unknown | Leader::Old => None,
        }
    }

    /// Takes note of the answer to a heartbeat.
    pub(crate) fn note(&self, done: &HereDone) {
        self.state.lock().note(done);
        self.has_leader.notify_one();
        self.has_questions.notify_one();
    }

    /// Asks the leader about new and doubtful claims, one batch at a time. Never returns.
    pub(crate) async fn keep_current(&self, metadata: &Link) {
        // After the timeout the question itself shows which release leads.
        let _ = tokio::time::timeout(LEADER_KNOWN_WITHIN, self.has_leader.notified()).await;
        loop {
            let (question, leader) = {
                let mut state = self.state.lock();
                (state.next_question(), state.leader)
            };
            let count = question.claims.len();
            if count == 0 {
                self.has_questions.notified().await;
                continue;
            }
            let verdicts = match leader {
                Leader::Old => Some(vec![Verdict::Allowed; count]),
                Leader::Unknown | Leader::At(_) => self.send(metadata, &question).await,
            };
            let verdicts = verdicts.unwrap_or_else(|| vec![Verdict::Unknown; count]);
            self.state.lock().answered(question, &verdicts);
            if verdicts.contains(&Verdict::Unknown) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn send(&self, metadata: &Link, question: &Question) -> Option<Vec<Verdict>> {
        let claims = question.claims.iter().map(|(claim, _)| ClaimHead::new(claim)).collect();
        let head = AccessCall { claims }.encode_to_vec();
        let call = Message { kind: kind::ACCESS, head, bulk: IoVec::new() };
        match metadata.call(call, RetryPolicy::Within(VERDICT_WITHIN)).await {
            Ok(answer) => decode::<AccessDone>(&answer.head).ok()?.read(question.claims.len()),
            // Only release 0.1 forbids this call to agents.
            Err(CallError::Refused(refused)) if refused.code == RefusedCode::NotAllowed => {
                self.state.lock().leader = Leader::Old;
                None
            }
            Err(error) => {
                tracing::debug!(%error, "cannot ask the metadata service about a caller's rights; retrying");
                None
            }
        }
    }
}

impl State {
    fn wait_for(&mut self, claim: Claim) -> oneshot::Receiver<Verdict> {
        let (sender, verdict) = oneshot::channel();
        self.waiting.entry(claim).or_default().push(sender);
        verdict
    }

    fn note(&mut self, done: &HereDone) {
        self.leader = done.position.map_or(Leader::Old, Leader::At);
        if done.all || !done.volumes.is_empty() {
            self.changes += 1;
            let volumes: HashSet<u32> = done.volumes.iter().copied().collect();
            let is_named = |claim: &Claim| claim.volume.is_some_and(|volume| volumes.contains(&volume.0));
            self.doubtful.extend(self.granted.iter().filter(|claim| done.all || is_named(claim)).cloned());
        }
    }

    /// Builds the next batch of claims to check. At least half is reserved for rechecks, so that a flood of new claims
    /// cannot keep a revoked grant alive.
    fn next_question(&mut self) -> Question {
        let new = self.waiting.keys().take(CLAIMS_MAX / 2);
        let claims: HashSet<Claim> = new.chain(&self.doubtful).take(CLAIMS_MAX).cloned().collect();
        let take = |claim: Claim| {
            self.doubtful.remove(&claim);
            let waiters = self.waiting.remove(&claim).unwrap_or_default();
            (claim, waiters)
        };
        Question { claims: claims.into_iter().map(take).collect(), changes: self.changes }
    }

    fn answered(&mut self, question: Question, verdicts: &[Verdict]) {
        for ((claim, waiters), verdict) in question.claims.into_iter().zip(verdicts) {
            if *verdict == Verdict::Unknown {
                if self.granted.contains(&claim) {
                    self.doubtful.insert(claim.clone());
                }
                self.waiting.entry(claim).or_default().extend(waiters);
                continue;
            }
            self.overdue.remove(&claim);
            for waiter in waiters {
                // The call may have timed out.
                let _ = waiter.send(*verdict);
            }
            if *verdict != Verdict::Allowed {
                self.granted.remove(&claim);
                continue;
            }
            // The answer may be older than a change that was reported meanwhile.
            if self.changes != question.changes {
                self.doubtful.insert(claim.clone());
            }
            self.granted.insert(claim);
        }
        self.waiting.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.is_closed());
            !waiters.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use identity::{Name, Role};
    use types::VolumeId;

    use super::{Claim, Grants, HereDone, Instant, Position, Question, State, VERDICT_WITHIN, Verdict};

    fn claim(volume: u32) -> Claim {
        let peer = Name { cluster: uuid::Uuid::nil(), role: Role::Client, node: "a".into() };
        Claim { peer: Arc::new(peer), volume: Some(VolumeId(volume)), only_reads: false }
    }

    fn changed(volume: u32) -> HereDone {
        HereDone {
            position: Some(Position { life: 1, number: 1 }),
            volumes: vec![volume],
            ..HereDone::default()
        }
    }

    fn claims(question: &Question) -> Vec<Claim> {
        question.claims.iter().map(|(claim, _)| claim.clone()).collect()
    }

    #[test]
    fn an_answer_that_a_change_overtook_is_checked_again() {
        let mut state = State::default();
        let mut verdict = state.wait_for(claim(1));
        let question = state.next_question();
        state.note(&changed(1));
        state.answered(question, &[Verdict::Allowed]);
        assert_eq!(verdict.try_recv(), Ok(Verdict::Allowed));
        let question = state.next_question();
        assert_eq!(claims(&question), [claim(1)]);
        state.answered(question, &[Verdict::NoSession]);
        assert!(state.granted.is_empty());
    }

    #[test]
    fn a_claim_without_a_verdict_is_asked_again_and_holds_up_no_other() {
        let mut state = State::default();
        let (mut first, mut second) = (state.wait_for(claim(1)), state.wait_for(claim(2)));
        let question = state.next_question();
        let verdict = |asked: &Claim| if *asked == claim(1) { Verdict::Unknown } else { Verdict::Allowed };
        let verdicts: Vec<Verdict> = claims(&question).iter().map(verdict).collect();
        state.answered(question, &verdicts);
        assert_eq!((first.try_recv().ok(), second.try_recv().ok()), (None, Some(Verdict::Allowed)));
        assert_eq!(claims(&state.next_question()), [claim(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_put_waits_for_a_verdict_that_does_not_come() {
        let grants = Grants::default();
        let waits = async |volume| {
            let began = Instant::now();
            assert_eq!(grants.ask_for_put(claim(volume)).await, None);
            began.elapsed() >= VERDICT_WITHIN
        };
        let answer = |verdict| {
            let mut state = grants.state.lock();
            let question = state.next_question();
            assert_eq!(claims(&question), [claim(1)]);
            state.answered(question, &[verdict]);
        };
        assert!(waits(1).await);
        for _ in 0..3 {
            answer(Verdict::Unknown);
            tokio::time::sleep(VERDICT_WITHIN / 2).await;
            assert!(!waits(1).await);
        }
        answer(Verdict::NoSession);
        assert!(waits(1).await, "the next put must be able to get the refusal");
        assert!(waits(2).await);
        assert!(waits(1).await, "the last put has failed long ago");
    }

    #[test]
    fn a_refusal_does_not_answer_a_call_that_came_after_the_question() {
        let mut state = State::default();
        let _first = state.wait_for(claim(1));
        let question = state.next_question();
        // The claim's node has opened the volume meanwhile.
        let mut second = state.wait_for(claim(1));
        state.answered(question, &[Verdict::NoSession]);
        assert!(second.try_recv().is_err());
        assert_eq!(claims(&state.next_question()), [claim(1)]);
    }

    #[test]
    fn only_grants_of_changed_volumes_are_checked_and_they_hold_until_the_leader_answers() {
        let mut state = State { granted: [claim(1), claim(2)].into(), ..State::default() };
        state.note(&changed(2));
        drop(state.wait_for(claim(3)));
        let question = state.next_question();
        state.answered(question, &[Verdict::Unknown; 2]);
        assert_eq!(state.granted.len(), 2);
        assert_eq!(claims(&state.next_question()), [claim(2)], "nobody waits for the third claim");
    }
}
