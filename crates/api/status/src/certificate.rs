//! The state of a process's certificate.

use serde::{Deserialize, Serialize};

use crate::problem::Problem;

/// The certificate that a process of a cluster is using.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The name in it: `holdfast://CLUSTER/ROLE/NODE`.
    pub identity: String,
    /// When it expires, in seconds since 1970.
    pub expires: u64,
    /// When the certificate of its CA expires; `None` if `ca.crt` does not contain that CA.
    pub ca_expires: Option<u64>,
    /// The SHA-256 fingerprint of that CA.
    #[serde(default)]
    pub signed_by: Option<String>,
    /// The fingerprints of the CAs in `ca.crt`, in order.
    #[serde(default)]
    pub trusted: Vec<String>,
    /// What is wrong with either, or soon will be, and what to do.
    pub warnings: Vec<String>,
    /// The same with codes. Read them with [`certificate_problems`](crate::released::certificate_problems).
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// Why TLS handshakes with peers have failed in the last minute; at most 16.
    pub handshake_failures: Vec<String>,
}
