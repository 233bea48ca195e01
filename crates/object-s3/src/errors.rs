//! What a failed request means, and what to do about it.

use std::error::Error;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use object::ObjectError;

use crate::config::Config;

pub(crate) const SHORT: &str = "the object is shorter than it was written";

/// The most characters of a server's own message that are shown.
const MESSAGE_MAX: usize = 200;

/// `action` is the permission that the request needs.
pub(crate) fn explain<E: ProvideErrorMetadata + Error + 'static>(
    config: &Config,
    action: &str,
    error: &SdkError<E>,
) -> ObjectError {
    let server = config.server();
    let Some(status) = error.raw_response().map(|response| response.status().as_u16()) else {
        let cause = std::iter::successors(Some(error as &dyn Error), |error| (*error).source()).last();
        let cause = cause.map(ToString::to_string).unwrap_or_default();
        return ObjectError::Unavailable(match cause {
            _ if cause.contains("credentials") => cause,
            _ if cause.contains("certificate") => format!(
                "{server} has a certificate that is not trusted ({cause}); check the endpoint and the CA"
            ),
            _ => format!("cannot reach {server} ({cause}); check the endpoint and the network"),
        });
    };
    let message: String =
        error.message().unwrap_or_default().chars().filter(|c| !c.is_control()).take(MESSAGE_MAX).collect();
    let (bucket, code) = (&config.location.bucket, error.code().unwrap_or_default());
    let advice = match (code, status) {
        // A bare 404 may come from a proxy, and proves nothing.
        ("NoSuchKey", _) => return ObjectError::NotFound,
        ("InvalidRange", _) | (_, 416) => return ObjectError::Unreadable(SHORT.into()),
        ("InvalidObjectState", _) => {
            return ObjectError::Unreadable(
                "the object is archived; restore it, and remove the lifecycle rule".into(),
            );
        }
        ("NoSuchBucket", _) => format!("bucket {bucket} does not exist; create it, or check its name"),
        ("InvalidAccessKeyId" | "XAdminUserNotFound", _) => {
            "the access key ID is unknown; check the credentials".into()
        }
        ("SignatureDoesNotMatch", _) => "the secret access key is wrong; check the credentials".into(),
        ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => {
            "the credentials have expired; replace them".into()
        }
        ("RequestTimeTooSkewed", _) => "this machine's clock differs from the server's; set the clock".into(),
        ("PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException", _)
        | (_, 301) => {
            format!("bucket {bucket} is not in region {}; check the region", config.region)
        }
        ("AccessDenied", _) if action == "s3:GetObject" => {
            format!(
                "the credentials lack a permission on bucket {bucket}; grant {action}, and s3:ListBucket, without which a missing object is denied"
            )
        }
        ("AccessDenied", _) => {
            format!("the credentials lack a permission on bucket {bucket}; grant {action}")
        }
        ("SlowDown", _) | (_, 429 | 500..) => "the server is overloaded or failing".into(),
        ("", _) => "the answer is not one of S3; check the endpoint".into(),
        _ => "the request was refused".into(),
    };
    let said = format!("{status} {code} {message}");
    ObjectError::Unavailable(format!("{advice} ({server} answered {})", said.trim_end()))
}
