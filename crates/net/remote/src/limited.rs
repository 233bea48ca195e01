//! Keeps a client from opening volumes that its certificate does not name.
//!
//! The metadata service has a record of the same limit, and checks every request against it. But a restore can lose that record.

use std::collections::BTreeSet;

use identity::Name;
use meta_client::protocol::{Refusal, Request, Response};
use namespace::Command;
use request_id::warn_limited;

/// The response to a request of the metadata protocol, if it opens a volume outside a non-empty `volumes`.
pub(crate) fn refusal(peer: &Name, volumes: &BTreeSet<u32>, request: &[u8]) -> Option<Vec<u8>> {
    if volumes.is_empty() {
        return None;
    }
    let (Request::Call(envelope) | Request::Numbered(_, envelope)) = Request::from_bytes(request).ok()?
    else {
        return None;
    };
    let (Command::OpenNumbered { volume, .. }
    | Command::OpenAdopting { volume, .. }
    | Command::OpenShared { volume, .. }
    | Command::JoinShared { volume, .. }) = envelope.command
    else {
        return None;
    };
    if volumes.contains(&volume.0) {
        return None;
    }
    let why = format!("the token with which this node has joined does not allow volume {volume}");
    warn_limited!(%peer, why, "refused a request");
    Some(Response::Refused(Refusal::NotYours, why).to_bytes())
}

#[cfg(test)]
mod tests {
    use identity::{Name, Role};
    use meta_client::protocol::{Request, Ticket};
    use namespace::{Command, Envelope};
    use types::{SessionId, VolumeId};

    #[test]
    fn a_certificate_limits_only_which_volumes_are_opened() {
        let peer = Name { cluster: uuid::Uuid::nil(), role: Role::Client, node: "a".into() };
        let (volume, session) = (VolumeId(7), SessionId(1));
        let open = Command::OpenNumbered { volume, node: 1, incarnation: 1, session, nonce: 1 };
        for (command, volumes, is_refused) in [
            (open.clone(), vec![], false),
            (open.clone(), vec![7, 8], false),
            (open, vec![8], true),
            (Command::CloseSession { volume, session }, vec![8], false),
        ] {
            let ticket = Ticket { client: 1, number: 1 };
            let request = Request::Numbered(ticket, Envelope { slot: None, command }).to_bytes();
            assert_eq!(super::refusal(&peer, &volumes.into_iter().collect(), &request).is_some(), is_refused);
        }
    }
}
