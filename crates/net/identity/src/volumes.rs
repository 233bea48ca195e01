//! The volumes that a join token has limited a client to. Its certificate has each as the DNS name `vID.volume.invalid`.

use std::collections::BTreeSet;

use rustls::pki_types::CertificateDer;

/// No host has a name under `.invalid` (RFC 6761). Older releases ignore DNS names, but refuse a second URI.
const SUFFIX: &str = ".volume.invalid";

pub(crate) fn dns_name(volume: u32) -> String {
    format!("v{volume}{SUFFIX}")
}

/// The IDs of the only volumes that a certificate allows; empty if it has no limit. The signature is not checked here.
pub fn volumes_of(certificate: &CertificateDer<'_>) -> BTreeSet<u32> {
    let Ok(read) = webpki::EndEntityCert::try_from(certificate) else { return BTreeSet::new() };
    read.valid_dns_names()
        .filter_map(|name| name.strip_suffix(SUFFIX)?.strip_prefix('v')?.parse::<u32>().ok())
        .collect()
}
