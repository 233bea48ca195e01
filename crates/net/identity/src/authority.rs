//! The certificate authority (CA) of a cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use uuid::Uuid;

use crate::files::{self, FileError};
use crate::name::{Name, NameError, authority_of, authority_uri};
use crate::{bundle, peer, volumes};

/// The files of [`Authority::save`].
const CERTIFICATE: &str = "ca.crt";
const KEY: &str = "ca.key";

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How long an authority's own certificate is valid.
const AUTHORITY_VALID: Duration = YEAR.saturating_mul(30);

/// The longest that a certificate can be valid.
const VALID_MAX: Duration = YEAR.saturating_mul(30);

/// How far the clocks of a cluster's nodes may be apart when a certificate is new.
const CLOCKS_APART: Duration = Duration::from_secs(60 * 60);

/// Makes the certificates of one cluster. Its private key can issue a certificate for any process there.
///
/// During a rotation it also carries a second CA, which is trusted but does not sign.
pub struct Authority {
    cluster: Uuid,
    certificate: String,
    keys: String,
    issuer: Issuer<'static, KeyPair>,
}

/// Why an authority cannot be made or loaded, or does not issue a certificate.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The certificate is not one that [`Authority::new`] has made.
    #[error("ca.crt is not a Holdfast CA certificate: {0}")]
    NotOurs(String),
    /// The key does not fit the certificate.
    #[error("ca.key does not match ca.crt; restore both files from the same backup")]
    OtherKey,
    /// The name is not valid, or of another cluster.
    #[error("cannot issue a certificate for {name}: {why}")]
    Name {
        /// The name that the certificate would have.
        name: Name,
        /// What is wrong with it.
        why: String,
    },
    /// It would be valid for too long.
    #[error("a certificate can be valid for at most 30 years")]
    TooLong,
    /// It is no point of the curve P-256.
    #[error("the public key is not a P-256 key")]
    PublicKey,
    /// The cryptography failed.
    #[error("cannot create a key or certificate: {0}")]
    Crypto(#[from] rcgen::Error),
}

/// A certificate with its key, and the certificate of the authority that signed it. All are PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key (PKCS #8).
    pub key: String,
    /// The authority's certificate.
    pub authority: String,
}

impl Authority {
    /// A new authority with a new key.
    pub fn new(cluster: Uuid) -> Result<Authority, AuthorityError> {
        let key = KeyPair::generate()?;
        let mut params = authority_params(cluster)?;
        set_valid(&mut params, SystemTime::now(), AUTHORITY_VALID);
        let certificate = params.self_signed(&key)?.pem();
        Ok(Authority { cluster, certificate, keys: key.serialize_pem(), issuer: Issuer::new(params, key) })
    }

    /// Reads what [`save`](Self::save) has written.
    pub fn load(dir: &Path) -> Result<Authority, AuthorityError> {
        Authority::parse(&files::read(&dir.join(CERTIFICATE))?, &files::read(&dir.join(KEY))?)
    }

    /// Takes what [`certificate`](Self::certificate) and [`key`](Self::key) gave.
    pub fn parse(certificate: &str, key: &str) -> Result<Authority, AuthorityError> {
        let der = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map_err(|why| AuthorityError::NotOurs(why.to_string()))?;
        let uri = peer::uri_of(&der).map_err(|why| AuthorityError::NotOurs(why.to_string()))?;
        let cluster = authority_of(&uri).map_err(|why| AuthorityError::NotOurs(why.to_string()))?;
        for pair in bundle::blocks(key).filter_map(|block| KeyPair::from_pem(&block).ok()) {
            let issuer = Issuer::new(authority_params(cluster)?, pair);
            let authority =
                Authority { cluster, certificate: certificate.to_owned(), keys: key.to_owned(), issuer };
            if authority.check_key(&der).is_ok() {
                return Ok(authority);
            }
        }
        Err(AuthorityError::OtherKey)
    }

    /// Writes `ca.crt` and, for the owner alone, `ca.key` into a folder that is there; durable on return.
    pub fn save(&self, dir: &Path) -> Result<(), AuthorityError> {
        // Until `ca.crt` is replaced, the keys of its CAs must survive a crash.
        let previous = Authority::load(dir).map(|previous| previous.keys).unwrap_or_default();
        files::replace(dir, KEY, &(self.key() + &previous), 0o600)?;
        files::replace(dir, CERTIFICATE, &self.certificate, 0o644)?;
        files::replace(dir, KEY, &self.keys, 0o600)?;
        Ok(())
    }

    /// The fingerprints of its CAs. The first one signs.
    pub fn fingerprints(&self) -> Vec<String> {
        bundle::fingerprints(&self.certificate)
    }

    /// Whether the two have a CA in common, as the consecutive phases of a rotation do.
    pub fn overlaps(&self, other: &Authority) -> bool {
        self.fingerprints().iter().any(|one| other.fingerprints().contains(one))
    }

    /// The CA that signs, followed by a new one.
    pub fn with_successor(&self) -> Result<Authority, AuthorityError> {
        let next = Authority::new(self.cluster)?;
        let certificates = bundle::signer(&self.certificate) + &next.certificate;
        Authority::parse(&certificates, &(self.issuer.key().serialize_pem() + &next.keys))
    }

    /// The CAs with these fingerprints, in this order. `None` unless it has the certificate and key of each.
    pub fn select(&self, fingerprints: &[String]) -> Option<Authority> {
        let mut keys = String::new();
        for one in fingerprints.chunks(1) {
            let alone = Authority::parse(&bundle::select(&self.certificate, one), &self.keys).ok()?;
            keys += &alone.issuer.key().serialize_pem();
        }
        Authority::parse(&bundle::select(&self.certificate, fingerprints), &keys).ok()
    }

    /// The cluster whose authority it is.
    pub fn cluster(&self) -> Uuid {
        self.cluster
    }

    /// The [trust bundle](crate::bundle), which is public.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The private keys of the bundle's CAs (PKCS #8, PEM). They can issue a certificate for any process of the cluster.
    pub fn key(&self) -> String {
        self.keys.clone()
    }

    /// A new key and certificate for a process of this cluster, valid from now on (and an hour before, as clocks differ).
    pub fn issue(&self, name: &Name, valid: Duration) -> Result<Issued, AuthorityError> {
        self.issue_from(name, SystemTime::now(), valid)
    }

    /// As [`issue`](Self::issue), but valid from another time on.
    pub fn issue_from(
        &self,
        name: &Name,
        from: SystemTime,
        valid: Duration,
    ) -> Result<Issued, AuthorityError> {
        // As for a newcomer. rcgen's default is P-384, which makes each handshake several times as expensive.
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = self.sign(name, &BTreeSet::new(), from, valid, &key)?;
        Ok(Issued { certificate, key: key.serialize_pem(), authority: self.certificate.clone() })
    }

    /// The certificate (PEM) of a process that has made its key itself, as [`PendingEnrollment`](crate::Newcomer) does, valid from now on.
    pub fn certify(&self, name: &Name, public_key: &[u8], valid: Duration) -> Result<String, AuthorityError> {
        self.certify_limited(name, &BTreeSet::new(), public_key, valid)
    }

    /// As [`certify`](Self::certify), for a client that may open only these volumes, if there are any.
    pub fn certify_limited(
        &self,
        name: &Name,
        volumes: &BTreeSet<u32>,
        public_key: &[u8],
        valid: Duration,
    ) -> Result<String, AuthorityError> {
        // SEC 1, 2.3.3: an uncompressed point of P-256.
        if public_key.len() != 65 || public_key[0] != 4 {
            return Err(AuthorityError::PublicKey);
        }
        self.sign(name, volumes, SystemTime::now(), valid, &PublicKey(public_key))
    }

    fn sign(
        &self,
        name: &Name,
        limit: &BTreeSet<u32>,
        from: SystemTime,
        valid: Duration,
        key: &impl PublicKeyData,
    ) -> Result<String, AuthorityError> {
        let refused = |why: String| AuthorityError::Name { name: name.clone(), why };
        name.to_string().parse::<Name>().map_err(|why: NameError| refused(why.to_string()))?;
        if name.cluster != self.cluster {
            return Err(refused(format!("this CA belongs to cluster {}", self.cluster)));
        }
        if valid > VALID_MAX {
            return Err(AuthorityError::TooLong);
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&format!("{} of {}", name.role, name.cluster));
        params.subject_alt_names = vec![SanType::URI(name.to_string().try_into()?)];
        for volume in limit {
            params.subject_alt_names.push(SanType::DnsName(volumes::dns_name(*volume).try_into()?));
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        set_valid(&mut params, from, valid);
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }

    /// Checks that the certificate verifies what the key signs.
    fn check_key(&self, certificate: &CertificateDer<'static>) -> Result<(), AuthorityError> {
        let name = Name { cluster: self.cluster, role: crate::Role::Operator, node: "check".into() };
        let issued = self.issue(&name, YEAR)?;
        let leaf = CertificateDer::from_pem_slice(issued.certificate.as_bytes())
            .map_err(|why| AuthorityError::NotOurs(why.to_string()))?;
        peer::check_chain(&leaf, &[], certificate, UnixTime::now()).map_err(|_| AuthorityError::OtherKey)
    }
}

/// A key whose private part is elsewhere.
struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl Issued {
    /// Writes `tls.crt`, `tls.key` (for the owner alone) and `ca.crt` into a folder that is there; durable on return.
    /// Each is replaced as a whole; a reader between them sees files that do not fit, and keeps what it has.
    pub fn save(&self, dir: &Path) -> Result<(), FileError> {
        files::replace(dir, crate::credentials::AUTHORITIES, &self.authority, 0o644)?;
        files::replace(dir, crate::credentials::KEY, &self.key, 0o600)?;
        files::replace(dir, crate::credentials::CERTIFICATE, &self.certificate, 0o644)
    }
}

/// Everything of an authority's certificate that its issued ones repeat or rest on: a function of the cluster, so that
/// the certificate need not be taken apart again.
fn authority_params(cluster: Uuid) -> Result<CertificateParams, AuthorityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("Holdfast {cluster}"));
    params.subject_alt_names = vec![SanType::URI(authority_uri(cluster).try_into()?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn set_valid(params: &mut CertificateParams, from: SystemTime, valid: Duration) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let from = from.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    params.not_before = epoch + from.saturating_sub(CLOCKS_APART);
    params.not_after = epoch + from + valid;
}
