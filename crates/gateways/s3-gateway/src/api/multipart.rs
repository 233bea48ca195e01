//! Creating, filling, listing and aborting multipart uploads.

use std::collections::BTreeMap;

use clock::{Clock, SystemClock};
use gateway::Attr;
use s3s::{S3Request, S3Response, S3Result, dto, s3_error};

use super::list::{self, Encoding};
use super::put::Payload;
use super::{Api, headers, owner};
use crate::bucket::Bucket;
use crate::bucket::listing::{Page, Query};
use crate::bucket::uploads::Upload;
use crate::checksum::{Algorithm, with_checksum};
use crate::conditions::{Conditions, timestamp};
use crate::key::Key;
use crate::record::{Object, UploadRecord};

/// The highest part number, as in S3.
const PARTS_MAX: u16 = 10_000;

pub(super) fn part_number(number: i32) -> S3Result<u16> {
    let valid = u16::try_from(number).ok().filter(|number| (1..=PARTS_MAX).contains(number));
    valid.ok_or_else(|| s3_error!(InvalidArgument, "a part number must be from 1 to {PARTS_MAX}"))
}

pub(super) async fn create(
    api: &Api,
    request: S3Request<dto::CreateMultipartUploadInput>,
) -> S3Result<S3Response<dto::CreateMultipartUploadOutput>> {
    let (bucket, headers) = (api.bucket(&request, &request.input.bucket)?, headers::to_store(&request)?);
    let input = request.input;
    let algorithm =
        input.checksum_algorithm.as_ref().map(|name| Algorithm::parse(name.as_str())).transpose()?;
    let composite = match input.checksum_type.as_ref().map(dto::ChecksumType::as_str) {
        None => algorithm != Some(Algorithm::Crc64Nvme),
        Some(dto::ChecksumType::COMPOSITE) => true,
        Some(dto::ChecksumType::FULL_OBJECT) if algorithm.and_then(Algorithm::crc).is_some() => false,
        Some(_) => {
            return Err(s3_error!(
                InvalidRequest,
                "the checksum type must be COMPOSITE, or FULL_OBJECT for a CRC"
            ));
        }
    };
    // A client that cannot write the key should learn so before it uploads the parts.
    bucket.draft(Key::parse(&input.key)?, &Conditions::default()).await?;
    let record = UploadRecord {
        key: input.key.clone(),
        headers,
        algorithm,
        composite,
        owner: Some(bucket.caller.uid),
    };
    let id = bucket.create_upload(record, SystemClock::new().now()).await?;
    Ok(S3Response::new(dto::CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(id),
        checksum_algorithm: input.checksum_algorithm,
        checksum_type: algorithm.map(|_| headers::checksum_type(composite)),
        ..Default::default()
    }))
}

pub(super) async fn put_part(
    api: &Api,
    mut request: S3Request<dto::UploadPartInput>,
) -> S3Result<S3Response<dto::UploadPartOutput>> {
    let payload = Payload::new(request.input.body.take(), &request)?;
    let input = &request.input;
    let (bucket, number) = (api.bucket(&request, &input.bucket)?, part_number(input.part_number)?);
    let upload = bucket.upload(Key::parse(&input.key)?, &input.upload_id).await?;
    let draft = bucket.draft_part(&upload).await?;
    let digest = payload.receive(Some(&draft), upload.record.algorithm).await?;
    let part = bucket.publish_part(&upload, number, &draft, digest).await?;
    let output = dto::UploadPartOutput { e_tag: Some(dto::ETag::Strong(part.etag())), ..Default::default() };
    Ok(S3Response::new(with_checksum!(output, part.checksum())))
}

pub(super) async fn abort(
    api: &Api,
    request: S3Request<dto::AbortMultipartUploadInput>,
) -> S3Result<S3Response<dto::AbortMultipartUploadOutput>> {
    let (bucket, input) = (api.bucket(&request, &request.input.bucket)?, request.input);
    let upload = bucket.upload(Key::parse(&input.key)?, &input.upload_id).await?;
    bucket.remove_upload(&upload.id, upload.dir.ino).await?;
    Ok(S3Response::new(dto::AbortMultipartUploadOutput::default()))
}

pub(super) async fn list_parts(
    api: &Api,
    request: S3Request<dto::ListPartsInput>,
) -> S3Result<S3Response<dto::ListPartsOutput>> {
    let (bucket, input) = (api.bucket(&request, &request.input.bucket)?, request.input);
    let (after, max) = (input.part_number_marker.unwrap_or(0), list::page_size(input.max_parts)?);
    let upload = bucket.upload(Key::parse(&input.key)?, &input.upload_id).await?;
    let mut numbers = bucket.part_numbers(upload.dir.ino).await?;
    numbers.retain(|&number| i32::from(number) > after);
    let page = Page::first(numbers, max);
    let parts = bucket.parts(&upload, &page.items).await?.into_iter().zip(&page.items);
    let algorithm = upload.record.algorithm;
    Ok(S3Response::new(dto::ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(upload.id),
        owner: Some(owner(upload.dir.uid)),
        checksum_algorithm: algorithm.map(|algorithm| dto::ChecksumAlgorithm::from_static(algorithm.name())),
        checksum_type: algorithm.map(|_| headers::checksum_type(upload.record.composite)),
        part_number_marker: Some(after),
        max_parts: Some(max as i32),
        is_truncated: Some(page.is_truncated),
        next_part_number_marker: page.items.last().map(|&number| number.into()),
        parts: Some(parts.filter_map(|(part, &number)| Some(render_part(number, &part?))).collect()),
        ..Default::default()
    }))
}

fn render_part(number: u16, part: &Object) -> dto::Part {
    let rendered = dto::Part {
        part_number: Some(number.into()),
        size: part.attr.size.try_into().ok(),
        e_tag: Some(dto::ETag::Strong(part.etag())),
        last_modified: Some(timestamp(part.attr.mtime)),
        ..Default::default()
    };
    with_checksum!(rendered, part.checksum())
}

pub(super) async fn list(
    api: &Api,
    request: S3Request<dto::ListMultipartUploadsInput>,
) -> S3Result<S3Response<dto::ListMultipartUploadsOutput>> {
    let (bucket, input) = (api.bucket(&request, &request.input.bucket)?, request.input);
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let query = list::query([&input.prefix, &input.delimiter, &input.key_marker], input.max_uploads)?;
    let page = page_of_uploads(&bucket, query, input.upload_id_marker.as_deref()).await?;
    let (mut uploads, mut prefixes) = (Vec::new(), Vec::new());
    for (Position { key, id }, dir) in &page.items {
        let key = Some(encoding.apply(key));
        match id {
            None => prefixes.push(dto::CommonPrefix { prefix: key }),
            Some(id) => uploads.push(dto::MultipartUpload {
                key,
                upload_id: Some(id.clone()),
                initiated: Some(timestamp(dir.btime)),
                owner: Some(owner(dir.uid)),
                ..Default::default()
            }),
        }
    }
    Ok(S3Response::new(dto::ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: encoding.unless_empty(query.prefix),
        delimiter: encoding.unless_empty(query.delimiter),
        key_marker: Some(encoding.apply(query.after)),
        upload_id_marker: input.upload_id_marker,
        max_uploads: Some(query.max as i32),
        encoding_type: input.encoding_type,
        is_truncated: Some(page.is_truncated),
        next_key_marker: page.next().map(|(last, _)| encoding.apply(&last.key)),
        next_upload_id_marker: page.next().and_then(|(last, _)| last.id.clone()),
        uploads: Some(uploads),
        common_prefixes: Some(prefixes),
        ..Default::default()
    }))
}

/// The place of an upload in a listing, or without an ID, that of a common prefix.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    key: String,
    id: Option<String>,
}

async fn page_of_uploads(
    bucket: &Bucket,
    query: Query<'_>,
    after_id: Option<&str>,
) -> S3Result<Page<(Position, Attr)>> {
    let mut first = BTreeMap::new();
    let visit = |upload: Upload| {
        let owner = upload.owner();
        let at = match query.common_prefix(&upload.record.key) {
            Some(prefix) => Position { key: prefix.to_owned(), id: None },
            None => Position { key: upload.record.key, id: Some(upload.id) },
        };
        let is_later_id = at.key == query.after && after_id.is_some() && at.id.as_deref() > after_id;
        if at.key.starts_with(query.prefix) && (at.key.as_str() > query.after || is_later_id) {
            first.insert(at, Attr { uid: owner, ..upload.dir });
        }
        if first.len() > query.max + 1 {
            first.pop_last();
        }
    };
    bucket.for_each_upload(visit).await?;
    Ok(Page::first(first.into_iter().collect(), query.max))
}
