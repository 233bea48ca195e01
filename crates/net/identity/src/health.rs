//! Warnings about a process's own certificate and CA, each with its remedy.

use crate::name::Name;
use crate::validity::{Validity, date};

/// How long automatic renewal may fail before that is a warning, in seconds. The operator may only be restarting.
const RENEWAL_GRACE: u64 = 60 * 60;

/// The state of a process's certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Health {
    /// When the certificate expires, in seconds since 1970.
    pub expires: u64,
    /// When the certificate of its CA expires. `None` if `ca.crt` does not contain that CA.
    pub ca_expires: Option<u64>,
    /// The fingerprint of that CA.
    pub signed_by: Option<String>,
    /// The fingerprints of the CAs in `ca.crt`, in order.
    pub trusted: Vec<String>,
    /// What is wrong, or soon will be, and what to do about it.
    pub warnings: Vec<Warning>,
    /// Whether the process renews its certificate by itself.
    pub renews_itself: bool,
    /// Why TLS handshakes with peers have failed in the last minute.
    pub handshake_failures: Vec<String>,
}

/// A warning about a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Warning {
    /// What it is about.
    pub kind: WarningKind,
    /// What is wrong, and what to do.
    pub message: String,
}

/// What a [`Warning`] is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WarningKind {
    /// The certificate is not valid yet.
    NotYetValid,
    /// The certificate has expired or will soon, or its renewal keeps failing.
    Expiring,
    /// `ca.crt` does not contain the CA that signed the certificate.
    Foreign,
    /// The CA has expired or will soon.
    CaExpiring,
    /// The certificate files cannot be used.
    Unusable,
}

impl WarningKind {
    fn with(self, message: String) -> Warning {
        Warning { kind: self, message }
    }
}

/// Who renews the certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Renewal {
    Manual,
    Automatic,
    /// Automatic, but every attempt since this time has failed.
    Failing {
        since: u64,
        error: String,
    },
}

/// What is known about the certificate in use.
pub(crate) struct Own<'a> {
    pub name: &'a Name,
    pub dir: &'a std::path::Path,
    pub validity: Validity,
    /// Of the CA in `ca.crt` that signed it.
    pub authority: Option<Validity>,
    pub renewal: &'a Renewal,
    /// Why the files in `dir` are not in use.
    pub unusable: Option<&'a str>,
}

impl Own<'_> {
    /// The warnings at the time `now`. Their text does not depend on `now`, so a changed text is worth logging.
    pub(crate) fn warnings(&self, now: u64) -> Vec<Warning> {
        let unusable = self.unusable.map(|why| {
            WarningKind::Unusable.with(format!(
                "cannot use the certificate files in {}, so the previous certificate stays in use: {why}",
                self.dir.display()
            ))
        });
        [self.about_validity(now), self.about_authority(now), unusable].into_iter().flatten().collect()
    }

    /// How to get a new certificate.
    pub(crate) fn remedy(&self) -> String {
        match self.renewal {
            Renewal::Manual => format!(
                "issue a new one with `holdfast cert create DIR --ca CA --role {} --node {}` and copy the \
                 files to {}; no restart is needed",
                self.name.role,
                self.name.node,
                self.dir.display()
            ),
            Renewal::Automatic => {
                "it is renewed automatically; check this process's log and the clocks of the nodes".into()
            }
            Renewal::Failing { since, error } => format!(
                "automatic renewal has been failing since {} ({error}); check that the metadata leader \
                 or, on Kubernetes, the operator is running and reachable",
                date(*since)
            ),
        }
    }

    fn about_validity(&self, now: u64) -> Option<Warning> {
        let Validity { not_before, not_after } = self.validity;
        let subject = format!("this process's certificate ({} {})", self.name.role, self.name.node);
        let keeps_failing =
            matches!(self.renewal, Renewal::Failing { since, .. } if now >= since + RENEWAL_GRACE);
        if now < not_before {
            Some(WarningKind::NotYetValid.with(format!(
                "{subject} is not valid until {}; check the clocks of this machine and of the one that \
                 issued it",
                date(not_before)
            )))
        } else if now > not_after {
            Some(WarningKind::Expiring.with(format!(
                "{subject} expired on {}, so new connections fail; {}",
                date(not_after),
                self.remedy()
            )))
        } else if keeps_failing || self.validity.ends_soon(now) {
            Some(WarningKind::Expiring.with(format!(
                "{subject} expires on {}; {}",
                date(not_after),
                self.remedy()
            )))
        } else {
            None
        }
    }

    fn about_authority(&self, now: u64) -> Option<Warning> {
        let file = self.dir.join("ca.crt");
        let Some(authority) = self.authority else {
            return Some(WarningKind::Foreign.with(format!(
                "this process's certificate was signed by another CA than those in {}; {}",
                file.display(),
                self.remedy()
            )));
        };
        let verb = if now > authority.not_after { "expired" } else { "expires" };
        authority.ends_soon(now).then(|| {
            WarningKind::CaExpiring.with(format!(
                "the CA certificate in {} {verb} on {}; replace the CA as described in \
                 docs/operate/certificates.md",
                file.display(),
                date(authority.not_after)
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use uuid::Uuid;

    use super::{Own, Renewal};
    use crate::validity::Validity;
    use crate::{Name, Role};

    const DAY: u64 = 24 * 60 * 60;

    /// The warnings on day `now` for a certificate of `days` from day 1, whose CA is valid until day 1000.
    fn warnings(days: u64, renewal: &Renewal, now: u64) -> String {
        let own = Own {
            name: &Name { cluster: Uuid::nil(), role: Role::Agent, node: "a1".into() },
            dir: Path::new("/certs"),
            validity: Validity { not_before: DAY, not_after: (1 + days) * DAY },
            authority: Some(Validity { not_before: 0, not_after: 1000 * DAY }),
            renewal,
            unusable: None,
        };
        own.warnings(now * DAY).into_iter().map(|one| format!("{:?}: {}\n", one.kind, one.message)).collect()
    }

    #[test]
    fn a_warning_comes_30_days_ahead_and_says_what_to_do() {
        assert_eq!(warnings(365, &Renewal::Manual, 335), "");
        for (days, now, expected) in [
            (365, 336, "(agent a1) expires on 1971-01-02 00:00:00 UTC; issue a new one"),
            (365, 367, "(agent a1) expired on 1971-01-02 00:00:00 UTC"),
            (365, 367, "--role agent --node a1` and copy the files to /certs"),
            (365, 0, "is not valid until 1970-01-02 00:00:00 UTC; check the clocks"),
            (2000, 970, "the CA certificate in /certs/ca.crt expires on 1972-09-27"),
            (2000, 1001, "the CA certificate in /certs/ca.crt expired on 1972-09-27"),
        ] {
            let text = warnings(days, &Renewal::Manual, now);
            assert!(text.contains(expected), "{text:?} lacks {expected:?}");
        }
    }

    #[test]
    fn each_warning_has_its_kind() {
        for (days, now, kind) in [
            (365, 0, "NotYetValid"),
            (365, 336, "Expiring"),
            (365, 367, "Expiring"),
            (2000, 970, "CaExpiring"),
        ] {
            assert!(warnings(days, &Renewal::Manual, now).starts_with(kind), "day {now}");
        }
    }

    #[test]
    fn a_short_lived_certificate_causes_a_warning_only_if_renewal_keeps_failing() {
        for now in 1..=21 {
            assert_eq!(warnings(30, &Renewal::Automatic, now), "", "day {now}");
        }
        let failing = Renewal::Failing { since: 11 * DAY, error: "no route".into() };
        assert_eq!(warnings(30, &failing, 11), "");
        let text = warnings(30, &failing, 12);
        assert!(text.contains("failing since 1970-01-12 00:00:00 UTC (no route)"), "{text}");
    }
}
