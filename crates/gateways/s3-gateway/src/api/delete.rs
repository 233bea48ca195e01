//! `DeleteObject` and `DeleteObjects`.

use futures_util::{StreamExt, stream};
use s3s::{S3Request, S3Response, S3Result, dto, s3_error};

use super::Api;
use crate::bucket::Bucket;
use crate::errors::unsupported;
use crate::http::screen::check_version;
use crate::key::Key;

/// The keys in one request, as in S3.
const KEYS_MAX: usize = 1000;

/// Deletions that run at the same time, and so share a commit.
const CONCURRENT: usize = 16;

const CONDITIONAL: &str = "conditional deletes";

pub(super) async fn object(
    api: &Api,
    request: S3Request<dto::DeleteObjectInput>,
) -> S3Result<S3Response<dto::DeleteObjectOutput>> {
    let input = &request.input;
    let (bucket, key) = (api.bucket(&request, &input.bucket)?, Key::parse(&input.key)?);
    if input.if_match.is_some()
        || input.if_match_size.is_some()
        || input.if_match_last_modified_time.is_some()
    {
        return Err(unsupported(CONDITIONAL));
    }
    let is_deleted = bucket.delete(key).await?;
    bucket.prune(key, is_deleted).await;
    Ok(S3Response::new(dto::DeleteObjectOutput::default()))
}

pub(super) async fn objects(
    api: &Api,
    request: S3Request<dto::DeleteObjectsInput>,
) -> S3Result<S3Response<dto::DeleteObjectsOutput>> {
    let bucket = api.bucket(&request, &request.input.bucket)?;
    let dto::Delete { objects, quiet } = request.input.delete;
    if objects.len() > KEYS_MAX {
        return Err(s3_error!(MalformedXML, "one request may delete {KEYS_MAX} keys"));
    }
    let deletions = stream::iter(0..objects.len()).map(|index| delete(&bucket, &objects[index]));
    let results: Vec<_> = deletions.buffered(CONCURRENT).collect().await;
    prune(&bucket, results.iter().flatten().copied().collect()).await;
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for (object, result) in objects.iter().zip(results) {
        let (key, version_id) = (Some(object.key.clone()), object.version_id.clone());
        match result {
            Ok(_) if quiet == Some(true) => {}
            Ok(_) => deleted.push(dto::DeletedObject { key, version_id, ..Default::default() }),
            Err(error) => {
                let (code, message) =
                    (Some(error.code().as_str().to_owned()), error.message().map(str::to_owned));
                errors.push(dto::Error { key, version_id, code, message });
            }
        }
    }
    let output =
        dto::DeleteObjectsOutput { deleted: Some(deleted), errors: Some(errors), ..Default::default() };
    Ok(S3Response::new(output))
}

/// Returns the key, and whether it existed.
async fn delete<'a>(bucket: &Bucket, object: &'a dto::ObjectIdentifier) -> S3Result<(Key<'a>, bool)> {
    check_version(object.version_id.as_deref())?;
    if object.e_tag.is_some() || object.size.is_some() || object.last_modified_time.is_some() {
        return Err(unsupported(CONDITIONAL));
    }
    let key = Key::parse(&object.key)?;
    bucket.delete(key).await.map(|is_deleted| (key, is_deleted))
}

/// Prunes each directory once.
async fn prune(bucket: &Bucket, mut keys: Vec<(Key<'_>, bool)>) {
    keys.sort_by_cached_key(|(key, is_deleted)| (key.directories(), !is_deleted));
    keys.dedup_by_key(|(key, _)| key.directories());
    for (key, is_deleted) in keys {
        bucket.prune(key, is_deleted).await;
    }
}
