//! The linearizability check: whether some sequential order of the calls explains all results (Herlihy and Wing,
//! 1990).

use crate::failover::file::{Answer, File};
use crate::failover::scope::{APPS, Op};

/// The state of one application's current call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Call {
    Nothing,
    /// The call is in progress, and has not been placed in the sequential order yet.
    Waits(Op),
    /// The call is in progress and has been placed in the order, so it must return this result.
    Placed(Answer),
}

/// The state that one possible order of the calls so far leads to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Outcome {
    file: File,
    calls: [Call; APPS],
}

/// The states of all call orders that explain the results so far. Storing these instead of the calls lets the checker
/// merge histories that can no longer be distinguished.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct History(Vec<Outcome>);

impl History {
    pub(crate) fn new() -> History {
        History(vec![Outcome { file: File::default(), calls: [Call::Nothing; APPS] }])
    }

    /// Records that an application starts a call, and adds every order in which the pending calls could take effect.
    pub(crate) fn call(&mut self, app: usize, op: Op) {
        self.0.iter_mut().for_each(|outcome| outcome.calls[app] = Call::Waits(op));
        let mut next = 0;
        while let Some(outcome) = self.0.get(next).copied() {
            next += 1;
            for app in 0..APPS {
                if let Call::Waits(op) = outcome.calls[app] {
                    let mut placed = outcome;
                    placed.calls[app] = Call::Placed(placed.file.run(op));
                    self.0.push(placed);
                }
            }
        }
        self.put_in_order();
    }

    /// Records the result of an application's call, and discards the orders that contradict it.
    pub(crate) fn tell(&mut self, app: usize, answer: Answer) {
        self.0.retain(|outcome| outcome.calls[app] == Call::Placed(answer));
        self.0.iter_mut().for_each(|outcome| outcome.calls[app] = Call::Nothing);
        self.put_in_order();
    }

    pub(crate) fn is_explained(&self) -> bool {
        !self.0.is_empty()
    }

    fn put_in_order(&mut self) {
        self.0.sort_unstable();
        self.0.dedup();
    }
}

#[cfg(test)]
mod tests {
    use super::History;
    use crate::failover::file::{Answer, File};
    use crate::failover::scope::Op;

    fn seen(value: u8) -> Answer {
        File { value, ..File::default() }.seen()
    }

    #[test]
    fn a_value_that_comes_back_is_not_explained() {
        let mut history = History::new();
        history.call(0, Op::Write(1));
        for (value, is_explained) in [(1, true), (2, true), (1, false)] {
            if value == 2 {
                history.call(1, Op::Write(2));
                history.tell(1, Answer::Done);
            }
            history.call(1, Op::Read);
            history.tell(1, seen(value));
            assert_eq!(history.is_explained(), is_explained, "{value}");
        }
    }

    #[test]
    fn calls_at_once_have_any_order_and_others_their_own() {
        for told in [[Answer::Done, Answer::Failed], [Answer::Failed, Answer::Done]] {
            let mut history = History::new();
            history.call(0, Op::Create);
            history.call(1, Op::Create);
            history.tell(0, told[0]);
            history.tell(1, told[1]);
            assert!(history.is_explained());
            history.call(0, Op::Create);
            history.tell(0, Answer::Done);
            assert!(!history.is_explained(), "the name is there");
        }
    }
}
