//! Trust bundles: the CA certificates in a `ca.crt`, as PEM.
//!
//! A bundle contains two CAs during a rotation. The first one signs new certificates.

use aws_lc_rs::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The SHA-256 hash of `bytes`, in lowercase hexadecimal digits. The hash of a certificate's DER is its fingerprint.
pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

/// The fingerprints of the CAs, in order.
pub fn fingerprints(bundle: &str) -> Vec<String> {
    CertificateDer::pem_slice_iter(bundle.as_bytes()).map_while(Result::ok).map(|der| sha256(&der)).collect()
}

/// The certificate of the CA that signs; empty if the bundle is.
pub fn signer(bundle: &str) -> String {
    blocks(bundle).next().unwrap_or_default()
}

/// A bundle of the CAs that have one of these fingerprints, in the order of `wanted`.
pub fn select(bundle: &str, wanted: &[String]) -> String {
    let find = |wanted| blocks(bundle).find(|block| fingerprints(block) == std::slice::from_ref(wanted));
    wanted.iter().filter_map(find).collect()
}

/// The PEM blocks of a text.
pub(crate) fn blocks(text: &str) -> impl Iterator<Item = String> {
    const BEGIN: &str = "-----BEGIN ";
    text.split(BEGIN).skip(1).map(|rest| format!("{BEGIN}{}\n", rest.trim_end()))
}
