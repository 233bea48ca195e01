//! A boxed function behaves like the `async fn` that it was written as.

use std::pin::pin;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll, Waker};

type Log = Sender<&'static str>;

struct Guard(&'static str, Log);

impl Drop for Guard {
    fn drop(&mut self) {
        self.1.send(self.0).expect("the test listens");
    }
}

struct Server {
    number: u8,
    _guard: Guard,
}

impl Server {
    async fn plain(self, _unused: Guard, (mut sum, _): (u8, Guard), log: &Log) -> u8 {
        log.send("body").expect("the test listens");
        sum += self.number;
        sum
    }

    #[border::boxed]
    async fn boxed(self, _unused: Guard, (mut sum, _): (u8, Guard), log: &Log) -> u8 {
        log.send("body").expect("the test listens");
        sum += self.number;
        sum
    }
}

#[test]
fn arguments_live_as_long_as_those_of_an_async_fn() {
    let (log, events) = channel();
    let guard = |name| Guard(name, log.clone());
    let server = || Server { number: 1, _guard: guard("self") };
    let plain = pin!(server().plain(guard("unused"), (2, guard("ignored")), &log));
    let mut boxed = server().boxed(guard("unused"), (2, guard("ignored")), &log);
    assert_eq!(events.try_recv().ok(), None);
    for future in [boxed.as_mut(), plain] {
        assert_eq!(future.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(3));
        assert_eq!(Vec::from_iter(events.try_iter()), ["body", "ignored", "unused", "self"]);
    }
}
