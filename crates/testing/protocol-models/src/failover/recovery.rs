//! The startup of an engine. Every start except the first is a failover.

use crate::failover::arena::{BACKGROUND, SLOTS};
use crate::failover::engine::{At, Phase, Task};
use crate::failover::kernel::Unique;
use crate::failover::scope::{Mistake, Scope};
use crate::failover::service::Command;
use crate::failover::state::State;

/// Whether engine `of` can take the next step of its startup.
pub(crate) fn can_go_on(state: &State, scope: &Scope, of: usize) -> bool {
    match state.engines[of].phase {
        Phase::Waits => of == 0 || scope.makes(Mistake::NoWait),
        // Wait for the reply to the batch in flight. Until then it is unknown whether the service's rows include that
        // batch.
        Phase::Sent => {
            !scope.is_exclusive()
                || state.arena.slots[BACKGROUND].busy.is_none()
                || scope.makes(Mistake::RowsBeforeBatch)
        }
        Phase::Fetched => true,
        Phase::Serves => false,
    }
}

/// Takes the next step of an engine's startup.
pub(crate) fn go_on(state: &mut State, scope: &Scope, of: usize) {
    let State { engines, arena, service, wire, kernel, .. } = state;
    let engine = &mut engines[of];
    engine.phase = match engine.phase {
        Phase::Waits => {
            for slot in 0..SLOTS {
                if arena.slots[slot].busy.is_none() {
                    continue;
                }
                if scope.makes(Mistake::NewSequence) {
                    arena.slots[slot].seq += 1;
                }
                wire.push(engine.message(arena, slot));
            }
            engine.in_flight = match &arena.slots[BACKGROUND].busy {
                Some((_, Command::Batch(entries))) => entries.last().expect("no batch is empty").jseq,
                Some((_, Command::Commit { dseq, .. })) => *dseq,
                _ => 0,
            };
            Phase::Sent
        }
        Phase::Sent => {
            engine.rows = service.rows.clone();
            let durable = engine.rows.applied;
            if scope.is_exclusive() {
                for entry in arena.unacked() {
                    engine.rows.apply(&entry.command);
                }
                if scope.makes(Mistake::RecordsAgainstService) {
                    engine.rows.applied = durable;
                }
            }
            Phase::Fetched
        }
        Phase::Fetched | Phase::Serves => {
            if scope.resend {
                kernel.resend();
            } else {
                let is_open =
                    |unique: &Unique| kernel.waits_for(*unique) || scope.makes(Mistake::AnsweredRunAgain);
                arena.requests.retain(is_open);
                engine
                    .tasks
                    .extend(arena.requests.iter().map(|unique| Task { unique: *unique, at: At::Match }));
            }
            Phase::Serves
        }
    };
}
