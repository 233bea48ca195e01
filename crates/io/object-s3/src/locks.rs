//! Object Lock: the retention dates of versions. Ours are in compliance mode, but the bucket's default may be governance mode.

use std::time::Duration;

use aws_sdk_s3::config::http::HttpRequest;
use aws_sdk_s3::error::ProvideErrorMetadata;
use aws_sdk_s3::primitives::DateTime;
use aws_sdk_s3::types::{
    ObjectLockConfiguration, ObjectLockEnabled, ObjectLockRetention, ObjectLockRetentionMode,
};
use object::{DefaultRetention, ObjectError};
use types::Nanos;

use crate::Inner;
use crate::errors::{Action, Cause};
use crate::retry::Repeat;
use crate::upload::md5;

/// Rounded up to a second, because stores drop fractions.
pub(crate) fn lock_date(until: Nanos) -> DateTime {
    DateTime::from_secs(until.secs() + i64::from(until.subsec_nanos() > 0))
}

pub(crate) fn nanos(date: DateTime) -> Nanos {
    Nanos::from_parts(date.secs(), date.subsec_nanos())
}

/// A change of a lock needs a checksum. The SDK sends a CRC, but only `Content-MD5` is accepted by all stores.
fn with_content_md5(request: &mut HttpRequest) {
    let digest = aws_smithy_types::base64::encode(md5(request.body().bytes().unwrap_or_default()));
    let headers = request.headers_mut();
    headers.remove("x-amz-sdk-checksum-algorithm");
    headers.remove("x-amz-checksum-crc32");
    headers.insert("content-md5", digest);
}

impl Inner {
    pub(crate) async fn locked_until(&self, key: &str, id: &str) -> Result<Option<Nanos>, ObjectError> {
        self.lock_in(ObjectLockRetentionMode::Compliance, key, id).await
    }

    /// When the lock of a version ends, if it has this mode.
    async fn lock_in(
        &self,
        mode: ObjectLockRetentionMode,
        key: &str,
        id: &str,
    ) -> Result<Option<Nanos>, ObjectError> {
        let attempt = || async {
            let request = self.client.get_object_retention().bucket(self.bucket()).key(key).version_id(id);
            let retention = async {
                // The object has no lock, the bucket has no Object Lock, or the store has none.
                let no_lock = [
                    "NoSuchObjectLockConfiguration",
                    "ObjectLockConfigurationNotFoundError",
                    "InvalidRequest",
                    "NotImplemented",
                ];
                match request.send().await {
                    Err(error) if error.code().is_some_and(|code| no_lock.contains(&code)) => Ok(None),
                    answer => answer.map(|answer| answer.retention),
                }
            };
            self.answer(Action::ReadLock, retention).await
        };
        let retention = self.retrying(Repeat::Always, attempt).await.map_err(|failure| failure.error)?;
        let retention = retention.filter(|retention| retention.mode == Some(mode));
        Ok(retention.and_then(|retention| retention.retain_until_date).map(nanos))
    }

    pub(crate) async fn extend_lock(&self, key: &str, id: &str, until: Nanos) -> Result<(), ObjectError> {
        use ObjectLockRetentionMode::{Compliance, Governance};
        let denied = match self.set_lock(key, id, Compliance, until, false).await {
            Err(denied @ ObjectError::Denied(_)) => denied,
            other => return other,
        };
        let Ok(Some(end)) = self.lock_in(Governance, key, id).await else { return Err(denied) };
        match self.set_lock(key, id, Compliance, until.max(end), true).await {
            Err(ObjectError::Denied(_)) if end >= until => Ok(()),
            Err(ObjectError::Denied(_)) => self.set_lock(key, id, Governance, until, false).await,
            other => other,
        }
    }

    async fn set_lock(
        &self,
        key: &str,
        id: &str,
        mode: ObjectLockRetentionMode,
        until: Nanos,
        bypasses_governance: bool,
    ) -> Result<(), ObjectError> {
        let attempt = || async {
            let retention = ObjectLockRetention::builder().mode(mode.clone());
            let request = self.client.put_object_retention().bucket(self.bucket()).key(key).version_id(id);
            let request = request.retention(retention.retain_until_date(lock_date(until)).build());
            let request = request.set_bypass_governance_retention(bypasses_governance.then_some(true));
            self.answer(Action::Lock, request.customize().mutate_request(with_content_md5).send()).await
        };
        self.retrying(Repeat::Always, attempt).await.map(drop).map_err(|failure| failure.error)
    }

    pub(crate) async fn has_object_lock(&self) -> Result<Option<bool>, ObjectError> {
        let settings = self.lock_settings().await?;
        Ok(settings.map(|settings| settings.object_lock_enabled == Some(ObjectLockEnabled::Enabled)))
    }

    pub(crate) async fn default_retention(&self) -> Result<Option<DefaultRetention>, ObjectError> {
        let default = self.lock_settings().await?.and_then(|settings| settings.rule?.default_retention);
        Ok(default.and_then(|default| {
            let days = default
                .days
                .filter(|days| *days > 0)
                .or(default.years.map(|years| years.saturating_mul(365)))?;
            Some(DefaultRetention {
                period: Duration::from_secs(u64::try_from(days).ok()? * 86_400),
                is_governance: default.mode == Some(ObjectLockRetentionMode::Governance),
            })
        }))
    }

    /// `None` if the store does not tell.
    async fn lock_settings(&self) -> Result<Option<ObjectLockConfiguration>, ObjectError> {
        let attempt = || async {
            let request = self.client.get_object_lock_configuration().bucket(self.bucket());
            let settings = async {
                let no_lock = ["ObjectLockConfigurationNotFoundError", "NotImplemented"];
                match request.send().await {
                    Err(error) if error.code().is_some_and(|code| no_lock.contains(&code)) => Ok(None),
                    answer => answer.map(|answer| answer.object_lock_configuration),
                }
            };
            self.answer(Action::ReadLock, settings).await
        };
        match self.retrying(Repeat::Always, attempt).await {
            Ok(settings) => Ok(Some(settings.unwrap_or_else(|| ObjectLockConfiguration::builder().build()))),
            // The credentials need no permission to read the bucket's settings.
            Err(failure) if failure.cause == Cause::Lasting => Ok(None),
            Err(failure) => Err(failure.error),
        }
    }
}
