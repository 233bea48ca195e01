//! Handles an outage of several clients at once, as when a switch restarts.
//!
//! The first client to return must not take the locks and volumes of the others, which were away no longer than it was.
//! So their timeouts restart when it returns. This happens once per outage, so a node that has really failed is fenced
//! soon afterward.

use std::time::Duration;

use super::{Client, Instant};

/// A client that has not called for this long was out of contact. It sends a ping each second.
const AWAY: Duration = Duration::from_secs(5);

/// Clients that were last heard within this time of each other share an outage.
const TOGETHER: Duration = Duration::from_secs(3);

/// A client has called at `now`, and before that at `last`.
pub(super) fn note_return<'a>(clients: impl Iterator<Item = &'a mut Client>, last: Instant, now: Instant) {
    if now.duration_since(last) >= AWAY {
        let shares_outage =
            |client: &&mut Client| client.heard.max(last) - client.heard.min(last) <= TOGETHER;
        clients.filter(shares_outage).for_each(|client| _ = client.excused.get_or_insert(now));
    }
}

#[cfg(test)]
mod tests {
    use super::{Client, Duration, Instant, note_return};

    #[test]
    fn only_the_clients_of_the_same_outage_are_excused_and_only_once() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let client = |heard| Client {
            name: String::new(),
            heard: at(heard),
            excused: None,
            level: Some(2),
            is_idle: true,
        };
        let mut clients = [client(0), client(19), client(21)];
        note_return(clients.iter_mut(), at(20), at(22));
        assert!(clients.iter().all(|client| client.excused.is_none()), "two seconds are no outage");
        note_return(clients.iter_mut(), at(20), at(34));
        note_return(clients.iter_mut(), at(20), at(40));
        assert_eq!(clients.map(|client| client.excused), [None, Some(at(34)), Some(at(34))]);
    }
}
