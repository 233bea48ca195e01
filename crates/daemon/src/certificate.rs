//! The certificate's part of the status document.

use identity::{Credentials, Health};
use status::{CertificateReport, Report};

/// Adds the state of the process's certificate to its report. The warnings are appended to `why` too.
///
/// The process stays ready even after expiry, because its established connections keep working.
pub fn with_certificate(report: Report, credentials: &Credentials) -> Report {
    let Health { expires, ca_expires, warnings, handshake_failures } = credentials.health();
    let why = report.why.iter().chain(&warnings).cloned().reduce(|all, one| format!("{all}; {one}"));
    let identity = credentials.name().to_string();
    let certificate = CertificateReport { identity, expires, ca_expires, warnings, handshake_failures };
    Report { why, certificate: Some(certificate), ..report }
}
