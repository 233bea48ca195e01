//! Serves the clients, gateways and replicators of releases before 0.3, which the transport recognizes by their hello.
//!
//! Their requests run like any others. Only the responses differ: volumes lose the options that these releases cannot decode, and
//! an answer that would lead to a session that cannot work becomes a refusal. Clients of release 0.3 only need such a
//! refusal, for volumes that have been repacked.

use std::sync::Arc;

use identity::{Name, Role};
use meta_client::protocol::{Refusal, Response};
use namespace::{Answer, UnsupportedOption, adapt_for_old_client};
use request_id::warn_limited;
use rpc::{BoxFuture, Message, Refused, Serve};
use types::VolumeId;

use crate::kind;

/// Passes a call to `server`, and adapts a response of the metadata protocol.
pub(crate) fn call(
    server: &dyn Serve,
    peer: &Arc<Name>,
    call: Message,
    is_stretched: impl FnOnce() -> bool + Send + 'static,
) -> BoxFuture<Result<Message, Refused>> {
    let is_metadata = matches!(call.kind, kind::METADATA | kind::PARTITION) && peer.role != Role::Metadata;
    let (answering, peer) = (server.call(peer, call), Arc::clone(peer));
    if !is_metadata {
        return answering;
    }
    Box::pin(async move {
        let mut message = answering.await?;
        if let Ok(Response::Answer(answer)) = Response::from_bytes(&message.head) {
            message.head = adapt(answer, &peer, is_stretched).to_bytes();
        }
        Ok(message)
    })
}

/// Turns the response that leads an old client to a volume into a refusal, if the volume `may_have_carriers`.
pub(crate) fn refuse_repacked(
    response: Vec<u8>,
    peer: &Name,
    may_have_carriers: impl Fn(VolumeId) -> bool,
) -> Vec<u8> {
    match Response::from_bytes(&response) {
        Ok(Response::Answer(Answer::Volume(volume))) if may_have_carriers(volume.id) => {
            refusal(&format!("volume {} has been repacked", volume.name.escape_ascii()), peer).to_bytes()
        }
        _ => response,
    }
}

fn refusal(obstacle: &str, Name { role, node, .. }: &Name) -> Response {
    let why = format!("{obstacle}, which the {role} on {node} does not support; upgrade that {role}");
    warn_limited!(why, "refused a process of an older release");
    Response::Refused(Refusal::NotAllowed, why)
}

fn adapt(mut answer: Answer, peer: &Name, is_stretched: impl FnOnce() -> bool) -> Response {
    // Only a new session asks for its number, so mounts that exist keep working.
    let obstacle = if matches!(answer, Answer::NextSession(_)) && is_stretched() {
        "the cluster is in stretch mode".to_owned()
    } else if let Err(UnsupportedOption { volume, option }) = adapt_for_old_client(&mut answer) {
        format!("volume {volume} has the option {option}")
    } else {
        return Response::Answer(answer);
    };
    refusal(&obstacle, peer)
}

#[cfg(test)]
mod tests {
    use types::SessionId;

    use super::{Answer, Name, Refusal, Response, Role, adapt};

    #[test]
    fn stretch_mode_refuses_only_new_sessions() {
        let peer = Name { cluster: uuid::Uuid::nil(), role: Role::Client, node: "a".into() };
        let (new, open) = (Answer::NextSession(SessionId(1)), Answer::Sessions(Vec::new()));
        assert_eq!(adapt(new.clone(), &peer, || false), Response::Answer(new.clone()));
        assert_eq!(adapt(open.clone(), &peer, || true), Response::Answer(open));
        let why =
            "the cluster is in stretch mode, which the client on a does not support; upgrade that client";
        assert_eq!(adapt(new, &peer, || true), Response::Refused(Refusal::NotAllowed, why.into()));
    }
}
