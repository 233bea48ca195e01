//! The certificate that the operator generates for an S3 gateway.
//!
//! Each S3 gateway has a CA of its own, so its clients are not affected when the cluster's CA is rotated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use k8s_api::{Gateway, Protocol};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use super::{Context, server};
use crate::api::{apply_owned, get};
use crate::workload::SyncError;
use crate::workload::observe::{Address, cluster_address};

/// The entry with the server's certificate.
pub const TLS_CERTIFICATE: &str = "tls.crt";
/// The entry with its private key.
pub const TLS_KEY: &str = "tls.key";
const CA_CERTIFICATE: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
/// The entry that says for which period and hosts the certificate was issued.
const ISSUED_FOR: &str = "issued-for";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_VALID: Duration = DAY.saturating_mul(30 * 365);
const VALID: Duration = DAY.saturating_mul(365);
const RENEWAL_PERIOD: Duration = DAY.saturating_mul(90);

type Entries = BTreeMap<String, String>;

/// The name of the Secret.
pub fn name(gateway: &Gateway) -> String {
    format!("{}-generated", server(gateway).name())
}

/// Creates or renews the certificate, if the gateway uses one, and returns the certificate of its CA.
pub(super) async fn ensure(
    context: Context<'_>,
    service: &Service,
    addresses: &[Address],
) -> Result<Option<String>, SyncError> {
    let (Context { gateway, operator, .. }, name) = (context, name(context.gateway));
    let s3 = gateway.spec.s3.clone().unwrap_or_default();
    if gateway.spec.protocol != Protocol::S3 || s3.no_tls || s3.tls_secret.is_some() {
        return Ok(None);
    }
    let stored =
        get::<Secret>(&operator.api(), &name).await?.and_then(|secret| secret.data).unwrap_or_default();
    let mut entries: Entries = stored
        .into_iter()
        .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
        .collect();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    renew(&mut entries, &name, hosts(service, addresses, s3.domain), now).map_err(|error| {
        SyncError::blocked(
            "NoCertificate",
            format!("cannot issue a certificate: {error}; delete Secret {name}"),
        )
    })?;
    let authority = entries.get(CA_CERTIFICATE).cloned();
    let data = entries.into_iter().map(|(key, value)| (key, ByteString(value.into()))).collect();
    let metadata = ObjectMeta { name: Some(name), ..server(gateway).meta() };
    apply_owned(operator, gateway, Secret { metadata, data: Some(data), ..Secret::default() }).await?;
    Ok(authority)
}

/// The names and addresses under which clients may know the gateway.
fn hosts(service: &Service, addresses: &[Address], domain: Option<String>) -> Vec<String> {
    let name = format!("{}.{}", service.name_any(), service.namespace().unwrap_or_default());
    let mut hosts = BTreeSet::from([format!("{name}.svc"), format!("{name}.svc.cluster.local"), name]);
    hosts.extend(addresses.iter().cloned().chain(cluster_address(service)).map(|address| address.host));
    hosts.extend(domain.into_iter().flat_map(|domain| [format!("*.{domain}"), domain]));
    hosts.into_iter().collect()
}

/// Issues a certificate if the hosts have changed or a new period has begun. `now` is the time since 1970.
fn renew(entries: &mut Entries, name: &str, hosts: Vec<String>, now: Duration) -> Result<(), rcgen::Error> {
    let purpose = format!("period {}: {}", now.as_secs() / RENEWAL_PERIOD.as_secs(), hosts.join(" "));
    if entries.get(ISSUED_FOR) == Some(&purpose) {
        return Ok(());
    }
    let mut authority = params(&format!("CA {name}"), Vec::new(), now, CA_VALID)?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let (authority_key, key) = (key_pair(entries, CA_KEY)?, key_pair(entries, TLS_KEY)?);
    entries.entry(CA_CERTIFICATE.into()).or_insert(authority.self_signed(&authority_key)?.pem());
    let mut server = params(name, hosts, now, VALID)?;
    server.serial_number = Some(u64::try_from(now.as_micros()).unwrap_or_default().into());
    server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    server.use_authority_key_identifier_extension = true;
    let certificate = server.signed_by(&key, &Issuer::new(authority, authority_key))?;
    entries.extend([(TLS_CERTIFICATE.into(), certificate.pem()), (ISSUED_FOR.into(), purpose)]);
    Ok(())
}

/// The key in an entry, which is created if it is missing.
fn key_pair(entries: &mut Entries, entry: &str) -> Result<KeyPair, rcgen::Error> {
    KeyPair::from_pem(entries.entry(entry.into()).or_insert(KeyPair::generate()?.serialize_pem()))
}

fn params(
    name: &str,
    hosts: Vec<String>,
    now: Duration,
    valid: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let (mut params, now) = (CertificateParams::new(hosts)?, rcgen::date_time_ymd(1970, 1, 1) + now);
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - DAY, now + valid);
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::{CA_CERTIFICATE, CA_KEY, DAY, Entries, TLS_CERTIFICATE, renew};

    #[test]
    fn the_certificate_follows_hosts_and_time_under_one_ca() {
        let mut entries = Entries::new();
        renew(&mut entries, "g", vec!["a".into()], DAY).expect("issued");
        for (host, day, is_renewed) in [("a", 2, false), ("10.0.0.1", 3, true), ("10.0.0.1", 100, true)] {
            let before = entries.clone();
            renew(&mut entries, "g", vec![host.into()], DAY * day).expect("issued");
            assert_eq!(entries[TLS_CERTIFICATE] != before[TLS_CERTIFICATE], is_renewed, "day {day}");
            assert!([CA_CERTIFICATE, CA_KEY].iter().all(|entry| entries[*entry] == before[*entry]));
        }
    }
}
