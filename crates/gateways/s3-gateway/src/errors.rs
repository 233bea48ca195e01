//! The S3 errors that stand for the errors of a volume.

use gateway::Errno;
use hyper::StatusCode;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

/// The S3 error for an errno that its caller has no better explanation for.
pub(crate) fn of_errno(errno: Errno) -> S3Error {
    match errno {
        Errno::EACCES | Errno::EPERM => {
            s3_error!(AccessDenied, "the file permissions do not allow this for the access key's user")
        }
        Errno::EROFS => s3_error!(AccessDenied, "the bucket is read-only"),
        Errno::ENOSPC => custom(
            "InsufficientStorage",
            StatusCode::INSUFFICIENT_STORAGE,
            "the volume or its disks are full; delete objects, abort multipart uploads or add space",
        ),
        Errno::EDQUOT => custom(
            "QuotaExceeded",
            StatusCode::FORBIDDEN,
            "a quota is exceeded; delete objects, abort multipart uploads or raise the quota",
        ),
        Errno::ENOTDIR => {
            key_conflict("a prefix of the key names a file or a symbolic link, not a directory")
        }
        Errno::EISDIR => key_conflict("the key names a directory"),
        Errno::EFBIG => s3_error!(EntityTooLarge),
        Errno::EAGAIN => s3_error!(ServiceUnavailable, "the gateway is restarting; try again"),
        Errno::ENOENT | Errno::ESTALE | Errno::EXDEV | Errno::ENOTEMPTY => changed(),
        _ => {
            tracing::warn!(%errno, "a volume failed an S3 request");
            s3_error!(InternalError, "the volume failed with {errno}")
        }
    }
}

/// Another client got in the way. SDKs retry this error.
pub(crate) fn changed() -> S3Error {
    s3_error!(ServiceUnavailable, "the file or its directory changed during the request; try again")
}

pub(crate) fn unsupported(feature: &str) -> S3Error {
    s3_error!(NotImplemented, "Holdfast does not support {feature}")
}

fn key_conflict(message: &'static str) -> S3Error {
    custom("KeyConflict", StatusCode::CONFLICT, message)
}

/// An error that s3s has no code for.
pub(crate) fn custom(code: &'static str, status: StatusCode, message: &'static str) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(status);
    error
}

/// Turns the errors that say "it does not exist" into `None`.
pub(crate) fn found<T>(result: Result<T, Errno>) -> S3Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::ENOENT | Errno::ESTALE | Errno::ENOTDIR | Errno::ENODATA) => Ok(None),
        Err(errno) => Err(of_errno(errno)),
    }
}
