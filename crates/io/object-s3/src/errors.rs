//! What a failed request means, whether it may be repeated, and what to do about it.

use std::error::Error;
use std::time::Duration;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_smithy_xml::decode::{Document, ScopedDecoder, try_data};
use object::ObjectError;

use crate::Inner;

/// The most characters of a server's own message that are shown.
const MESSAGE_MAX: usize = 200;

const HELD: &str = "a hold or a retention period protects the object";

/// The kind of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Get,
    GetVersion,
    List,
    ReadLock,
    Put,
    /// A PUT with a lock, or the extension of a lock.
    Lock,
    Delete,
    DeleteVersion,
}

/// What decides whether an attempt is repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// Another attempt would fail too.
    Lasting,
    /// The failure is transient, and the attempt has had no effect.
    Refused,
    /// The failure is transient, and the attempt may have taken effect, or may still do so.
    Uncertain,
    /// The store has refused an upload that differs from its MD5.
    WrongChecksum,
    /// The store does not accept the credentials, but may accept new ones.
    Credentials,
}

/// A failed attempt.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) error: ObjectError,
    pub(crate) cause: Cause,
    /// How long the attempt had made no progress.
    pub(crate) silence: Duration,
    /// The pause that the server has asked for.
    pub(crate) retry_after: Duration,
}

impl Failure {
    fn of(cause: Cause, error: ObjectError) -> Failure {
        Failure { error, cause, silence: Duration::ZERO, retry_after: Duration::ZERO }
    }

    pub(crate) fn new(cause: Cause, why: String) -> Failure {
        Failure::of(cause, ObjectError::Unavailable(why))
    }

    pub(crate) fn stalled(why: String, silence: Duration) -> Failure {
        Failure { silence, ..Failure::new(Cause::Uncertain, why) }
    }

    pub(crate) fn too_short() -> Failure {
        Failure::of(
            Cause::Lasting,
            ObjectError::Unreadable("the object is shorter than it was written".into()),
        )
    }
}

/// A server's text, made safe for a log or a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MESSAGE_MAX).collect()
}

/// The text of the first element at `path`, which begins with the root element.
pub(crate) fn xml_text(xml: &[u8], path: &[&str]) -> Option<String> {
    fn below(element: &mut ScopedDecoder<'_, '_>, path: &[&str]) -> Option<String> {
        let Some((name, rest)) = path.split_first() else {
            return Some(try_data(element).ok()?.trim().into());
        };
        while let Some(mut child) = element.next_tag() {
            if child.start_el().matches(name) {
                return below(&mut child, rest);
            }
        }
        None
    }
    let text = str::from_utf8(xml).ok().map(str::trim_start).filter(|text| text.starts_with('<'))?;
    let (mut document, (name, rest)) = (Document::new(text), path.split_first()?);
    let mut root = document.root_element().ok()?;
    if root.start_el().matches(name) { below(&mut root, rest) } else { None }
}

/// Whether HTTP calls this status transient. 499 is a proxy's word for a broken connection.
pub(crate) fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 499 | 500 | 502..=504 | 508..)
}

impl Inner {
    pub(crate) fn explain<E: ProvideErrorMetadata + Error + 'static>(
        &self,
        action: Action,
        error: &SdkError<E>,
    ) -> Failure {
        let server = &self.server.name;
        let response = match (error, error.raw_response()) {
            (SdkError::ServiceError(_), Some(response)) => response,
            (_, Some(_)) => {
                return Failure::new(Cause::Uncertain, format!("a response of {server} was cut off"));
            }
            (_, None) => return self.server.unreachable(error),
        };
        let (status, code) = (response.status().as_u16(), printable(error.code().unwrap_or_default()));
        match (action, code.as_str(), status) {
            // A bare 404 may come from a proxy, and proves nothing.
            (_, "NoSuchKey" | "NoSuchVersion", _) if !matches!(action, Action::Put | Action::List) => {
                return Failure::of(Cause::Lasting, ObjectError::NotFound);
            }
            (Action::Get | Action::GetVersion, "InvalidRange", _)
            | (Action::Get | Action::GetVersion, _, 416) => return Failure::too_short(),
            (Action::Get | Action::GetVersion, "InvalidObjectState", _) => {
                let why = "the object is archived; restore it, and remove the lifecycle rule";
                return Failure::of(Cause::Lasting, ObjectError::Unreadable(why.into()));
            }
            _ => {}
        }
        if code == "AccessDenied" {
            self.keys.note_denial();
        }
        let said = format!("{status} {code} {}", printable(error.message().unwrap_or_default()));
        let told = |advice: &str| format!("{advice} ({server} answered {})", said.trim_end());
        if let Some((kind, advice)) = self.refusal(action, &code, status) {
            return Failure::of(Cause::Lasting, kind(told(&advice)));
        }
        let (cause, advice) = self.trouble(&code, status);
        let seconds = response.headers().get("retry-after").and_then(|text| text.trim().parse::<u32>().ok());
        Failure {
            retry_after: Duration::from_secs(seconds.unwrap_or(0).into()),
            ..Failure::new(cause, told(&advice))
        }
    }

    /// The kind of error and the advice if the store has understood the request, and does not allow it.
    fn refusal(&self, action: Action, code: &str, status: u16) -> Option<(ErrorKind, String)> {
        let lacks = format!("the credentials lack a permission on bucket {}", self.bucket());
        let is_full = status == 507 || (code.ends_with("QuotaExceeded") && !is_transient(status));
        let is_held = code.starts_with("ObjectLocked")
            || ["RetentionPolicyNotMet", "ObjectUnderActiveHold"].contains(&code);
        Some(match (action, code) {
            (Action::Put | Action::Lock, _) if is_full => {
                (ObjectError::Full, "the bucket is full; raise its quota, or delete data".into())
            }
            (Action::Put | Action::Lock | Action::Delete | Action::DeleteVersion, _) if is_held => {
                (ObjectError::Denied, HELD.into())
            }
            // This is how MinIO reports a lock.
            (Action::DeleteVersion, "InvalidRequest") => (ObjectError::Denied, HELD.into()),
            (Action::DeleteVersion, "AccessDenied") => (
                ObjectError::Denied,
                format!("{HELD}, or {lacks}; in that case, grant s3:DeleteObjectVersion"),
            ),
            (Action::Lock, "AccessDenied") => {
                (ObjectError::Denied, format!("{lacks}; grant s3:PutObject and s3:PutObjectRetention"))
            }
            (Action::Lock, "InvalidRequest" | "NotImplemented") => (
                ObjectError::Denied,
                format!("the lock was refused; check that bucket {} has Object Lock", self.bucket()),
            ),
            (Action::GetVersion, "AccessDenied") => {
                (ObjectError::Unavailable, format!("{lacks}; grant s3:GetObjectVersion"))
            }
            (Action::ReadLock, "AccessDenied") => {
                (ObjectError::Unavailable, format!("{lacks}; grant s3:GetObjectRetention"))
            }
            (Action::List, "AccessDenied") => {
                (ObjectError::Unavailable, format!("{lacks}; grant s3:ListBucket and s3:ListBucketVersions"))
            }
            (Action::Put, "AccessDenied") => (ObjectError::Denied, format!("{lacks}; grant s3:PutObject")),
            (Action::Delete, "AccessDenied") => {
                (ObjectError::Denied, format!("{HELD}, or {lacks}; lift the hold, or grant s3:DeleteObject"))
            }
            (Action::Get, "AccessDenied") => (
                ObjectError::Unavailable,
                format!(
                    "{lacks}; grant s3:GetObject, and s3:ListBucket, without which a missing object is denied"
                ),
            ),
            _ => return None,
        })
    }

    /// The cause and the advice for every other answer.
    fn trouble(&self, code: &str, status: u16) -> (Cause, String) {
        let (bucket, region) = (self.bucket(), &self.config.region);
        let overloaded = "the server is overloaded or failing";
        let (cause, advice) = match (code, status) {
            ("NoSuchBucket", _) => {
                return (
                    Cause::Lasting,
                    format!("bucket {bucket} does not exist; create it, or check its name"),
                );
            }
            (
                "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException",
                _,
            )
            | (_, 301 | 307) => {
                return (
                    Cause::Lasting,
                    format!("bucket {bucket} is not in region {region}; check the region"),
                );
            }
            ("InvalidAccessKeyId" | "XAdminUserNotFound", _) => {
                (Cause::Credentials, "the access key ID is unknown; check the credentials")
            }
            ("ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired", _) => {
                (Cause::Credentials, "the credentials have expired; replace them")
            }
            ("SignatureDoesNotMatch", _) => {
                (Cause::Lasting, "the secret access key is wrong; check the credentials")
            }
            ("RequestTimeTooSkewed", _) => {
                (Cause::Lasting, "this machine's clock differs from the server's; set the clock")
            }
            (_, 407) => (Cause::Lasting, "the proxy asks for other credentials; check its user and password"),
            ("BadDigest" | "InvalidDigest", _) => {
                (Cause::WrongChecksum, "an upload was damaged on its way; check the network and the memory")
            }
            ("SlowDown" | "SlowDownRead" | "SlowDownWrite", _) | (_, 429) => (Cause::Refused, overloaded),
            ("RequestTimeout" | "IncompleteBody", _) | (_, 408) => {
                (Cause::Uncertain, "a request did not arrive in time or in full; check the network")
            }
            // A server may report an error after it has sent the status 200.
            ("OperationAborted" | "ConditionalRequestConflict", _) | (_, 200) => {
                (Cause::Uncertain, overloaded)
            }
            _ if is_transient(status) => (Cause::Uncertain, overloaded),
            ("", _) => (Cause::Lasting, "the answer is not one of S3; check the endpoint"),
            _ => (Cause::Lasting, "the request was refused"),
        };
        (cause, advice.into())
    }
}

/// A variant of [`ObjectError`].
type ErrorKind = fn(String) -> ObjectError;
