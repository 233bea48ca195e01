//! The certificate's part of the status document.

use identity::{Credentials, Health, Warning, WarningKind};
use status::problem::{AUTOMATIC, Code, MANUAL, Problem, RENEWAL};
use status::{CertificateReport, Report, released};

/// Adds the state of the process's certificate to its report. Its problems are appended to the report's too.
///
/// The process stays ready even after expiry, because its established connections keep working.
pub fn with_certificate(report: Report, credentials: &Credentials) -> Report {
    let certificate = describe(credentials);
    let report = report.with_problems(certificate.problems.clone());
    Report { certificate: Some(certificate), ..report }
}

/// The state of a process's certificate.
pub fn describe(credentials: &Credentials) -> CertificateReport {
    let Health { expires, signed_by, trusted, ca_expires, warnings, renews_itself, handshake_failures } =
        credentials.health();
    let identity = credentials.name().to_string();
    let problems: Vec<Problem> = warnings.into_iter().map(|one| problem(one, renews_itself)).collect();
    let warnings = problems.iter().map(released::text).collect();
    CertificateReport {
        identity,
        expires,
        signed_by,
        trusted,
        ca_expires,
        warnings,
        problems,
        handshake_failures,
    }
}

fn problem(Warning { kind, message }: Warning, renews_itself: bool) -> Problem {
    let renewal = if renews_itself { AUTOMATIC } else { MANUAL };
    match kind {
        WarningKind::Expiring => Problem::new(Code::CertificateExpiring, message).with(RENEWAL, renewal),
        WarningKind::Foreign => Problem::new(Code::CertificateForeign, message).with(RENEWAL, renewal),
        WarningKind::NotYetValid => Problem::new(Code::CertificateNotYetValid, message),
        WarningKind::Unusable => Problem::new(Code::CertificateUnusable, message),
        WarningKind::CaExpiring => Problem::new(Code::CaExpiring, message),
    }
}
