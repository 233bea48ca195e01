//! The certificate's part of the status document.

use identity::{Credentials, Health};
use status::{CertificateReport, Report};

/// Adds the state of the process's certificate to its report. The warnings are appended to `why` too.
///
/// The process stays ready even after expiry, because its established connections keep working.
pub fn with_certificate(report: Report, credentials: &Credentials) -> Report {
    let certificate = describe(credentials);
    let why =
        report.why.iter().chain(&certificate.warnings).cloned().reduce(|all, one| format!("{all}; {one}"));
    Report { why, certificate: Some(certificate), ..report }
}

/// The state of a process's certificate.
pub fn describe(credentials: &Credentials) -> CertificateReport {
    let Health { expires, signed_by, trusted, ca_expires, warnings, handshake_failures } =
        credentials.health();
    let identity = credentials.name().to_string();
    CertificateReport { identity, expires, signed_by, trusted, ca_expires, warnings, handshake_failures }
}
