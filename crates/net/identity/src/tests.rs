//! Handshakes in memory, and files that change.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use tempfile::TempDir;
use uuid::Uuid;

use crate::{
    Authority, AuthorityError, BundleError, Credentials, CredentialsError, ForeignTrust, Name,
    PendingEnrollment, Role, is_good, name_of,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn name(cluster: Uuid, role: Role) -> Name {
    Name { cluster, role, node: "node1".into() }
}

fn folder() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn issued(by: &Authority, role: Role) -> (TempDir, Arc<Credentials>) {
    let dir = folder();
    by.issue(&name(by.cluster(), role), DAY).unwrap().save(dir.path()).unwrap();
    let credentials = Credentials::load(dir.path()).unwrap();
    (dir, credentials)
}

fn trust_too(dir: &Path, other: &Authority) {
    let own = fs::read_to_string(dir.join("ca.crt")).unwrap();
    fs::write(dir.join("ca.crt"), own + other.certificate()).unwrap();
}

/// A whole handshake; the peer that the server met, or the error of the side that refused.
fn shake(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Result<Name, String> {
    let mut client = ClientConnection::new(client, ServerName::try_from("holdfast").unwrap()).unwrap();
    let mut server = ServerConnection::new(server).unwrap();
    while client.is_handshaking() || server.is_handshaking() || client.wants_write() {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut wire = wire.as_slice();
        while !wire.is_empty() {
            server.read_tls(&mut wire).unwrap();
            server.process_new_packets().map_err(|why| format!("server: {why}"))?;
        }
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        let mut wire = wire.as_slice();
        while !wire.is_empty() {
            client.read_tls(&mut wire).unwrap();
            client.process_new_packets().map_err(|why| format!("client: {why}"))?;
        }
    }
    Ok(name_of(&server.peer_certificates().unwrap()[0]).unwrap())
}

fn assert_refused(got: Result<Name, String>, side: &str, why: &str) {
    let got = got.expect_err("it has to be refused");
    assert!(got.starts_with(side) && got.contains(why), "{got:?} should be {side}: … {why} …");
}

#[test]
fn both_sides_know_each_other() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let (_a, agent) = issued(&authority, Role::Agent);
    let (_c, client) = issued(&authority, Role::Client);
    let met = shake(client.client(Role::Agent).unwrap(), agent.server()).unwrap();
    assert_eq!(met, name(authority.cluster(), Role::Client));
    assert_eq!(*client.name(), met);
}

#[test]
fn a_server_of_another_role_is_refused_by_the_client() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let (_a, agent) = issued(&authority, Role::Agent);
    let (_c, client) = issued(&authority, Role::Client);
    let got = shake(client.client(Role::Metadata).unwrap(), agent.server());
    assert_refused(got, "client", "OtherRole");
}

#[test]
fn a_foreign_authority_is_refused_on_both_sides() {
    let id = Uuid::new_v4();
    let (ours, foreign) = (Authority::new(id).unwrap(), Authority::new(id).unwrap());
    let (_a, agent) = issued(&ours, Role::Agent);
    let (dir, stranger) = issued(&foreign, Role::Client);
    assert_refused(shake(stranger.client(Role::Agent).unwrap(), agent.server()), "client", "certificate");
    trust_too(dir.path(), &ours);
    let stranger = Credentials::load(dir.path()).unwrap();
    assert_refused(shake(stranger.client(Role::Agent).unwrap(), agent.server()), "server", "certificate");
}

#[test]
fn another_cluster_is_refused_even_if_its_authority_is_trusted() {
    let (ours, theirs) = (Authority::new(Uuid::new_v4()).unwrap(), Authority::new(Uuid::new_v4()).unwrap());
    let (a, agent) = issued(&ours, Role::Agent);
    let (c, client) = issued(&theirs, Role::Client);
    trust_too(a.path(), &theirs);
    trust_too(c.path(), &ours);
    agent.reload();
    client.reload();
    assert_refused(shake(client.client(Role::Agent).unwrap(), agent.server()), "client", "OtherCluster");
    // The server's own check, with a client that takes any cluster.
    let mut lenient = (*client.client(Role::Agent).unwrap()).clone();
    let (_own, own_client) = issued(&ours, Role::Client);
    let trusting = own_client.client(Role::Agent).unwrap();
    lenient.client_auth_cert_resolver = client.client(Role::Agent).unwrap().client_auth_cert_resolver.clone();
    let mut mixed = (*trusting).clone();
    mixed.client_auth_cert_resolver = lenient.client_auth_cert_resolver;
    assert_refused(shake(Arc::new(mixed), agent.server()), "server", "OtherCluster");
}

#[test]
fn an_expired_certificate_is_refused() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let (_a, agent) = issued(&authority, Role::Agent);
    let dir = folder();
    let name = name(authority.cluster(), Role::Client);
    authority.issue_from(&name, SystemTime::now() - 2 * DAY, DAY).unwrap().save(dir.path()).unwrap();
    let late = Credentials::load(dir.path()).unwrap();
    assert_refused(shake(late.client(Role::Agent).unwrap(), agent.server()), "server", "expired");
}

#[test]
fn a_client_without_a_certificate_is_refused() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let (_a, agent) = issued(&authority, Role::Agent);
    let (_c, client) = issued(&authority, Role::Client);
    let mut config = (*client.client(Role::Agent).unwrap()).clone();
    config.client_auth_cert_resolver = Arc::new(NoCertificate);
    assert_refused(shake(Arc::new(config), agent.server()), "server", "no certificates");
}

#[derive(Debug)]
struct NoCertificate;

impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[test]
fn an_authority_is_exchanged_without_a_gap() {
    let id = Uuid::new_v4();
    let (old, new) = (Authority::new(id).unwrap(), Authority::new(id).unwrap());
    let (a, agent) = issued(&old, Role::Agent);
    let (c, client) = issued(&old, Role::Client);
    let meet = || shake(client.client(Role::Agent).unwrap(), agent.server());
    trust_too(a.path(), &new);
    agent.reload();
    meet().unwrap();
    trust_too(c.path(), &new);
    client.reload();
    meet().unwrap();
    new.issue(&name(id, Role::Client), DAY).unwrap().save(c.path()).unwrap();
    trust_too(c.path(), &old);
    client.reload();
    meet().unwrap();
    new.issue(&name(id, Role::Agent), DAY).unwrap().save(a.path()).unwrap();
    agent.reload();
    meet().unwrap();
    // The old one is trusted no more.
    let (_o, late) = issued(&old, Role::Client);
    assert!(shake(late.client(Role::Agent).unwrap(), agent.server()).is_err());
}

#[test]
fn files_that_cannot_be_used_change_nothing() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let (_a, agent) = issued(&authority, Role::Agent);
    let (c, client) = issued(&authority, Role::Client);
    let good = fs::read(c.path().join("tls.key")).unwrap();
    let foreign = Authority::new(Uuid::new_v4()).unwrap();
    let other_key = authority.issue(client.name(), DAY).unwrap().key;
    for (file, text) in [
        ("tls.key", String::new()),
        ("tls.key", other_key),
        ("tls.crt", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".into()),
        ("tls.crt", foreign.certificate().into()),
        ("tls.crt", "x".repeat(300 << 10)),
        ("ca.crt", String::new()),
    ] {
        let before = fs::read(c.path().join(file)).unwrap();
        fs::write(c.path().join(file), &text).unwrap();
        assert!(Credentials::load(c.path()).is_err(), "{file} of {} bytes", text.len());
        client.reload();
        shake(client.client(Role::Agent).unwrap(), agent.server()).unwrap();
        assert!(client.health().warnings.iter().any(|one| one.kind == crate::WarningKind::Unusable));
        fs::write(c.path().join(file), before).unwrap();
        client.reload();
        assert_eq!(client.health().warnings, []);
    }
    assert_eq!(fs::read(c.path().join("tls.key")).unwrap(), good);
    // A good certificate of another process is not taken either.
    authority.issue(&name(authority.cluster(), Role::Operator), DAY).unwrap().save(c.path()).unwrap();
    client.reload();
    let met = shake(client.client(Role::Agent).unwrap(), agent.server()).unwrap();
    assert_eq!(met.role, Role::Client);
}

#[test]
fn an_authority_outlives_its_process() {
    let (id, dir) = (Uuid::new_v4(), folder());
    let first = Authority::new(id).unwrap();
    first.save(dir.path()).unwrap();
    let mode = |file| fs::metadata(dir.path().join(file)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("ca.key"), mode("ca.crt") & 0o600), (0o600, 0o600));
    let again = Authority::load(dir.path()).unwrap();
    assert_eq!((again.cluster(), again.certificate()), (id, first.certificate()));
    let (_a, agent) = issued(&first, Role::Agent);
    let (c, client) = issued(&again, Role::Client);
    shake(client.client(Role::Agent).unwrap(), agent.server()).unwrap();
    let key = fs::metadata(c.path().join("tls.key")).unwrap().permissions().mode() & 0o777;
    assert_eq!(key, 0o600);

    let other = folder();
    Authority::new(id).unwrap().save(other.path()).unwrap();
    fs::copy(other.path().join("ca.key"), dir.path().join("ca.key")).unwrap();
    assert!(matches!(Authority::load(dir.path()), Err(AuthorityError::OtherKey)));
    fs::write(dir.path().join("ca.crt"), "noise").unwrap();
    assert!(matches!(Authority::load(dir.path()), Err(AuthorityError::NotOurs(_))));
}

#[test]
fn names_that_are_not_its_own_get_no_certificate() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let own = name(authority.cluster(), Role::Agent);
    for bad in [Name { cluster: Uuid::new_v4(), ..own.clone() }, Name { node: "a/b".into(), ..own.clone() }] {
        assert!(matches!(authority.issue(&bad, DAY), Err(AuthorityError::Name { .. })));
    }
    assert!(matches!(authority.issue(&own, Duration::MAX), Err(AuthorityError::TooLong)));
}

#[test]
fn a_missing_file_is_named() {
    let dir = folder();
    let why = Credentials::load(dir.path()).unwrap_err();
    assert!(matches!(why, CredentialsError::File(_)) && why.to_string().contains("tls.crt"), "{why}");
}

#[test]
fn a_newcomer_gets_a_certificate_for_a_key_that_stays_with_it() {
    let (authority, other) =
        (Authority::new(Uuid::new_v4()).unwrap(), Authority::new(Uuid::new_v4()).unwrap());
    let who = name(authority.cluster(), Role::Client);
    let pending = PendingEnrollment::new(authority.certificate().to_owned()).unwrap();
    let certificate = authority.certify(&who, pending.public_key(), 30 * DAY).unwrap();
    let dir = folder();
    pending.with(certificate).save(dir.path()).unwrap();
    assert_eq!(*Credentials::load(dir.path()).unwrap().name(), who);
    assert!(is_good(dir.path(), authority.certificate(), 29 * DAY));
    assert!(!is_good(dir.path(), authority.certificate(), 31 * DAY), "it ends before");
    assert!(!is_good(dir.path(), other.certificate(), DAY), "it is not trusted");
    assert!(!is_good(folder().path(), authority.certificate(), DAY), "there is none");
    for bad in [&[][..], &[4; 64], &[5; 65]] {
        assert!(matches!(authority.certify(&who, bad, DAY), Err(AuthorityError::PublicKey)));
    }
}

#[test]
fn a_certificate_names_the_volumes_of_a_limited_client() {
    use rustls::pki_types::pem::PemObject as _;

    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let who = name(authority.cluster(), Role::Client);
    let pending = PendingEnrollment::new(authority.certificate().to_owned()).unwrap();
    for volumes in [vec![], vec![0, 7, u32::MAX]] {
        let volumes: std::collections::BTreeSet<u32> = volumes.into_iter().collect();
        let text = authority.certify_limited(&who, &volumes, pending.public_key(), DAY).unwrap();
        let certificate = rustls::pki_types::CertificateDer::from_pem_slice(text.as_bytes()).unwrap();
        assert_eq!(crate::name_of(&certificate).unwrap(), who);
        assert_eq!(crate::volumes_of(&certificate), volumes);
    }
}

#[test]
fn a_newcomer_speaks_with_the_operator_of_its_cluster_alone() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let pending = PendingEnrollment::new(authority.certificate().to_owned()).unwrap();
    let meet = |by: &Authority, role| {
        let (_dir, server) = issued(by, role);
        let (client, server) = (pending.client().unwrap(), server.server_for_newcomers().unwrap());
        let mut client = ClientConnection::new(client, ServerName::try_from("holdfast").unwrap()).unwrap();
        let mut server = ServerConnection::new(server).unwrap();
        let (mut there, mut back) = (Vec::new(), Vec::new());
        client.write_tls(&mut there).unwrap();
        server.read_tls(&mut there.as_slice()).unwrap();
        server.process_new_packets().unwrap();
        server.write_tls(&mut back).unwrap();
        client.read_tls(&mut back.as_slice()).unwrap();
        client.process_new_packets().map(|_| ()).map_err(|why| format!("{why:?}"))
    };
    assert_eq!(meet(&authority, Role::Operator), Ok(()));
    assert!(meet(&authority, Role::Agent).unwrap_err().contains("OtherRole"));
    assert!(meet(&Authority::new(Uuid::new_v4()).unwrap(), Role::Operator).is_err());
}

#[test]
fn health_names_the_ca_that_signed_the_certificate() {
    let id = Uuid::new_v4();
    let (ours, other) = (Authority::new(id).unwrap(), Authority::new(id).unwrap());
    let (dir, agent) = issued(&ours, Role::Agent);
    let health = agent.health();
    assert!(health.warnings.is_empty() && health.ca_expires > Some(health.expires), "{health:?}");
    fs::write(dir.path().join("ca.crt"), other.certificate()).unwrap();
    agent.reload();
    let health = agent.health();
    assert!(
        health.ca_expires.is_none() && health.warnings[0].kind == crate::WarningKind::Foreign,
        "{health:?}"
    );
}

#[test]
fn a_foreign_ca_vouches_only_for_the_replicators_of_its_own_cluster() {
    let [home, west, north] = [(); 3].map(|()| Authority::new(Uuid::new_v4()).unwrap());
    let trust = |all: &[&Authority]| {
        ForeignTrust::new(all.iter().map(|ca| (ca.cluster(), ca.certificate()))).unwrap()
    };
    let (_dir, own) = issued(&home, Role::Replicator);
    let port = own.for_sites(trust(&[&west, &north]));
    let peer = |by: &Authority, role| issued(by, role).1.for_sites(trust(&[&home]));
    let call =
        |from: &Credentials, to: &Credentials| shake(from.client(Role::Replicator).unwrap(), to.server());

    assert_eq!(call(&peer(&west, Role::Replicator), &port), Ok(name(west.cluster(), Role::Replicator)));
    assert_refused(call(&peer(&west, Role::Replicator), &own), "server", "certificate");
    assert_refused(call(&peer(&west, Role::Operator), &port), "server", "OtherRole");
    assert_refused(call(&peer(&home, Role::Replicator), &port), "server", "UnknownIssuer");
    let same_id = Authority::new(west.cluster()).unwrap();
    assert_refused(call(&peer(&same_id, Role::Replicator), &port), "server", "certificate");
    assert_refused(
        call(&own.for_sites(trust(&[&west])), &peer(&north, Role::Replicator)),
        "client",
        "UnknownSite",
    );

    let check = |bundle: &str| ForeignTrust::new([(west.cluster(), bundle)]).err();
    assert_eq!(check(west.with_successor().unwrap().certificate()), None);
    assert_eq!(check(north.certificate()), Some(BundleError::OtherCluster(north.cluster())));
    assert_eq!(check(&(west.key() + west.certificate())), Some(BundleError::Malformed));
    assert_eq!(check(""), Some(BundleError::Malformed));
}
