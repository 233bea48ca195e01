//! `CompleteMultipartUpload`: joins the parts by sharing their extents.

use futures_util::future::try_join_all;
use gateway::File;
use s3s::{S3Request, S3Response, S3Result, dto, s3_error};

use super::{Api, headers, multipart};
use crate::bucket::Bucket;
use crate::bucket::uploads::Upload;
use crate::checksum::{Algorithm, Checksum, Digest, field, multipart_etag, with_checksum};
use crate::conditions::Conditions;
use crate::errors::changed;
use crate::key::Key;
use crate::record::{Content, Object};
use crate::transfer;

/// The smallest part other than the last, as in S3.
const PART_MIN: u64 = 5 << 20;

/// The runs of equal part sizes that fit in a record. An object with more is read as one part.
const RUNS_MAX: usize = 1000;

/// Parts that are opened at the same time.
const OPENED_AT_ONCE: usize = 16;

type Request = S3Request<dto::CompleteMultipartUploadInput>;

pub(super) async fn upload(
    api: &Api,
    mut request: S3Request<dto::CompleteMultipartUploadInput>,
) -> S3Result<S3Response<dto::CompleteMultipartUploadOutput>> {
    let listed = request.input.multipart_upload.take().and_then(|list| list.parts).unwrap_or_default();
    let input = &request.input;
    let (bucket, key) = (api.bucket(&request, &input.bucket)?, Key::parse(&input.key)?);
    let object = match complete(&bucket, key, &request, listed).await {
        Ok(object) => object,
        // A client that lost the response repeats its request, possibly while the first one still runs.
        Err(error) => {
            let is_ours = |content: &Content| content.upload.as_ref() == Some(&input.upload_id);
            bucket
                .find(key)
                .await?
                .filter(|object| object.content.as_ref().is_some_and(is_ours))
                .ok_or(error)?
        }
    };
    if let Ok(upload) = bucket.upload(key, &input.upload_id).await
        && let Err(error) = bucket.remove_upload(&upload.id, upload.dir.ino).await
    {
        tracing::warn!(%error, upload = upload.id, "cannot remove a completed upload; its parts will expire");
    }
    let output = dto::CompleteMultipartUploadOutput {
        location: Some(request.uri.path().to_owned()),
        bucket: Some(input.bucket.clone()),
        key: Some(input.key.clone()),
        e_tag: Some(dto::ETag::Strong(object.etag())),
        checksum_type: object.checksum().map(|checksum| headers::checksum_type(checksum.is_composite())),
        ..Default::default()
    };
    Ok(S3Response::new(with_checksum!(output, object.checksum())))
}

/// Publishes the object. The parts stay, so the client can try again after any failure.
async fn complete(
    bucket: &Bucket,
    key: Key<'_>,
    request: &Request,
    listed: Vec<dto::CompletedPart>,
) -> S3Result<Object> {
    let input = &request.input;
    let upload = bucket.upload(key, &input.upload_id).await?;
    let parts = find_parts(bucket, &upload, listed).await?;
    let size = parts.iter().fold(0, |size, part| part.attr.size.saturating_add(size));
    if input.mpu_object_size.is_some_and(|claimed| claimed.try_into() != Ok(size)) {
        return Err(s3_error!(
            InvalidRequest,
            "the parts have {size} bytes, which is not the announced size"
        ));
    }
    let digest = Digest { etag: etag(&parts), checksum: checksum(request, &upload, &parts)? };
    let content = Content { digest, upload: Some(upload.id), parts: runs(&parts), sealed: None };
    let conditions = Conditions::on_etag(&request.headers, "")?;
    let draft = bucket.draft(key, &conditions).await?;
    join(bucket, &parts, &draft).await?;
    bucket.publish(key, &draft, content, upload.record.headers, &conditions).await
}

/// The stored parts that the client has listed.
async fn find_parts(
    bucket: &Bucket,
    upload: &Upload,
    listed: Vec<dto::CompletedPart>,
) -> S3Result<Vec<Object>> {
    let numbers = listed.iter().map(|part| multipart::part_number(part.part_number.unwrap_or(0)));
    let numbers = numbers.collect::<S3Result<Vec<_>>>()?;
    let last = *numbers.last().ok_or_else(|| s3_error!(MalformedXML, "list at least one part"))?;
    if !numbers.is_sorted_by(|a, b| a < b) {
        return Err(s3_error!(InvalidPartOrder, "list each part once, in ascending order"));
    }
    let stored = bucket.parts(upload, &numbers).await?;
    let parts = stored.into_iter().zip(listed).zip(numbers).map(|((part, listed), number)| {
        match part.filter(|part| is_listed_as(part, listed)) {
            None => Err(s3_error!(InvalidPart, "part {number} is missing, or has another ETag or checksum")),
            Some(part) if part.attr.size < PART_MIN && number != last => {
                Err(s3_error!(EntityTooSmall, "part {number} is smaller than 5 MiB, and is not the last"))
            }
            Some(part) => Ok(part),
        }
    });
    parts.collect()
}

fn is_listed_as(part: &Object, mut listed: dto::CompletedPart) -> bool {
    let agrees =
        |ours: &Checksum| field!(listed, ours.algorithm).take().is_none_or(|value| value == ours.value);
    part.checksum().is_none_or(agrees) && listed.e_tag.is_some_and(|etag| etag.value() == part.etag())
}

fn etag(parts: &[Object]) -> String {
    let md5 = |part: &Object| u128::from_str_radix(&part.etag(), 16).unwrap_or(0).to_be_bytes();
    multipart_etag(&parts.iter().flat_map(md5).collect::<Vec<_>>(), parts.len())
}

/// Derives the object's checksum from those of its parts, and compares it with the client's.
fn checksum(request: &Request, upload: &Upload, parts: &[Object]) -> S3Result<Option<Checksum>> {
    let claimed = Algorithm::of_request(&request.headers)?;
    let Some(algorithm) = upload.record.algorithm.or(claimed) else { return Ok(None) };
    let is_composite =
        upload.record.composite && (upload.record.algorithm.is_some() || algorithm.crc().is_none());
    let combine = if is_composite { Checksum::composite } else { Checksum::full_object };
    let of_parts: Option<Vec<_>> = (parts.iter())
        .map(|part| Some((part.checksum().filter(|sum| sum.algorithm == algorithm)?, part.attr.size)))
        .collect();
    let checksum = (of_parts.and_then(|of_parts| combine(algorithm, &of_parts)))
        .ok_or_else(|| s3_error!(InvalidRequest, "not all parts have a {} checksum", algorithm.name()))?;
    if claimed.is_some() {
        checksum.verify(&request.headers)?;
    }
    Ok(Some(checksum))
}

fn runs(parts: &[Object]) -> Vec<(u16, u64)> {
    let runs = parts.chunk_by(|a, b| a.attr.size == b.attr.size);
    let runs: Vec<_> = runs.map(|run| (run.len() as u16, run[0].attr.size)).collect();
    if runs.len() <= RUNS_MAX { runs } else { Vec::new() }
}

async fn join(bucket: &Bucket, parts: &[Object], draft: &File) -> S3Result {
    let mut end = 0;
    for batch in parts.chunks(OPENED_AT_ONCE) {
        let opens: Vec<_> = batch.iter().map(|part| bucket.open_part(part)).collect();
        for (file, Object { attr, .. }) in try_join_all(opens).await?.into_iter().zip(batch) {
            transfer::share(&file.ok_or_else(changed)?, attr, 0..attr.size, draft, end).await?;
            end += attr.size;
        }
    }
    Ok(())
}
