//! Members and a leader that grants every call, on this machine's loopback.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use identity::{Authority, Credentials, Name, Role, bundle, is_good};
use parking_lot::Mutex;
use status::ca::{CaPhase, CaState};
use tempfile::TempDir;
use tokio::net::TcpListener;
use uuid::Uuid;

use super::{Call, Grant, JoinError, Membership, Refusal, Registrar, Token, serve};
use crate::VALID;

struct Leader {
    authority: Authority,
    at: String,
    dir: TempDir,
    calls: Mutex<Vec<(Option<Name>, Call)>>,
}

fn name(authority: &Authority, role: Role) -> Name {
    Name { cluster: authority.cluster(), role, node: "a".into() }
}

impl Registrar for Leader {
    fn answer(
        self: Arc<Self>,
        peer: Option<Name>,
        _: BTreeSet<u32>,
        call: Call,
    ) -> BoxFuture<'static, Result<Grant, Refusal>> {
        self.calls.lock().push((peer, call.clone()));
        let key = match call {
            Call::Join(join) => join.public_key,
            Call::CheckIn(check_in) => check_in.public_key,
        };
        let name = name(&self.authority, Role::Agent);
        Box::pin(std::future::ready(Ok(Grant {
            name: name.to_string(),
            certificate: self.authority.certify(&name, &key, VALID).ok(),
            authorities: self.authority.certificate().to_owned(),
            keys: None,
            addresses: vec![self.at.clone()],
            is_rotating: false,
        })))
    }
}

async fn leader() -> Arc<Leader> {
    let (authority, dir) = (Authority::new(Uuid::nil()).unwrap(), tempfile::tempdir().unwrap());
    authority.issue(&name(&authority, Role::Metadata), VALID).unwrap().save(dir.path()).unwrap();
    let (who, certs) = (Credentials::load(dir.path()).unwrap(), dir.path().to_owned());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap().to_string();
    let leader = Arc::new(Leader { authority, at, dir, calls: Mutex::default() });
    let (accepted, streams) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move { while accepted.send(listener.accept().await.unwrap().0).await.is_ok() {} });
    tokio::spawn(serve(streams, certs, who, leader.clone()));
    leader
}

fn expire(membership: &Membership, authority: &Authority, name: &Name) {
    let expired = authority.issue_from(name, SystemTime::now() - VALID * 2, VALID).unwrap();
    expired.save(membership.certs()).unwrap();
    assert!(!membership.lasts(Duration::ZERO));
}

#[test]
fn a_token_has_its_documented_text_and_any_damage_is_noticed() {
    let text = "hf1.0123abcd.00ff.aa-bb.YToxLFs6OjFdOjI.7acb3bb3";
    let token = Token::parse(&format!(" {text}\n")).unwrap();
    assert_eq!((token.id.as_str(), token.secret.0.as_str()), ("0123abcd", "00ff"));
    assert_eq!(token.authorities, ["aa", "bb"]);
    assert_eq!(token.addresses, ["a:1", "[::1]:2"]);
    assert!(!format!("{token:?}").contains("00ff"));
    for at in 0..text.len() {
        assert!(Token::parse(&text[..at]).is_err());
        assert!(Token::parse(&format!("{}Z{}", &text[..at], &text[at + 1..])).is_err());
    }
}

#[tokio::test]
async fn no_secret_goes_to_a_server_of_another_ca() {
    let (ours, other, data) = (leader().await, leader().await, tempfile::tempdir().unwrap());
    let membership = Membership::of(data.path());
    let mut token = Token::new(ours.authority.fingerprints(), vec![other.at.clone()]).unwrap();
    // The certificate of our CA is public, so the other server can offer it.
    let (own, public) = (other.authority.certificate(), ours.authority.certificate());
    for offered in [own.to_owned(), public.to_owned(), format!("{public}{own}")] {
        std::fs::write(other.dir.path().join("ca.crt"), offered).unwrap();
        let joined = membership.join(&token, Role::Agent, "a", None, None).await;
        assert!(matches!(joined, Err(JoinError::OtherAuthority(_))), "{joined:?}");
        assert_eq!(membership.name().unwrap(), None);
    }
    token.addresses.push(ours.at.clone());
    membership.join(&token, Role::Agent, "a", None, None).await.unwrap();
    assert!(other.calls.lock().is_empty());
}

#[tokio::test]
async fn an_expired_certificate_is_renewed_with_the_secret_of_the_directory() {
    let (leader, data) = (leader().await, tempfile::tempdir().unwrap());
    let (membership, name) = (Membership::of(data.path()), name(&leader.authority, Role::Agent));
    let token = Token::new(leader.authority.fingerprints(), vec![leader.at.clone()]).unwrap();
    membership.join(&token, Role::Agent, "a", None, None).await.unwrap();
    membership.ready(&name).await.unwrap();
    expire(&membership, &leader.authority, &name);
    membership.ready(&name).await.unwrap();
    assert!(membership.lasts(VALID / 2));
    let calls = leader.calls.lock();
    let [(None, Call::Join(join)), (None, Call::CheckIn(check_in))] = &calls[..] else { panic!("{calls:?}") };
    assert!(check_in.renew && check_in.secret == join.secret);
}

#[tokio::test]
async fn a_replica_renews_its_expired_certificate_without_a_leader() {
    let (authority, data) = (Authority::new(Uuid::nil()).unwrap(), tempfile::tempdir().unwrap());
    let (membership, name) = (Membership::of(data.path()), name(&authority, Role::Metadata));
    membership.found(&authority, &name).unwrap();
    expire(&membership, &authority, &name);
    tokio::time::timeout(Duration::from_secs(60), membership.ready(&name)).await.unwrap().unwrap();
    assert!(membership.lasts(VALID / 2));
}

#[test]
fn members_in_adjacent_phases_accept_each_other_and_the_old_key_goes() {
    let (old, dir) = (Authority::new(Uuid::nil()).unwrap(), tempfile::tempdir().unwrap());
    let accepts = |one: &Authority, other: &Authority| {
        other.issue(&name(other, Role::Agent), VALID).unwrap().save(dir.path()).unwrap();
        is_good(dir.path(), one.certificate(), Duration::ZERO)
    };
    let (both, saved) = (old.with_successor().unwrap(), tempfile::tempdir().unwrap());
    assert!(old.select(&both.fingerprints()).is_none());
    old.save(saved.path()).unwrap();
    let first = CaState { phase: CaPhase::Trust, authorities: both.fingerprints() };
    for state in std::iter::successors(Some(first), CaState::next) {
        let (before, now) =
            (Authority::load(saved.path()).unwrap(), both.select(&state.authorities).unwrap());
        assert!(accepts(&before, &now) && accepts(&now, &before), "{state:?}");
        assert_eq!(bundle::fingerprints(now.certificate()), state.authorities);
        now.save(saved.path()).unwrap();
    }
    let last = Authority::load(saved.path()).unwrap();
    assert!(!accepts(&last, &old) && !last.key().contains(&old.key()));
}
