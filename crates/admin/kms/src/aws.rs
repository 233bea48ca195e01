//! AWS KMS: `Encrypt` and `Decrypt` of its JSON protocol, signed with Signature Version 4.

use std::time::SystemTime;

use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningParams, SigningSettings, sign};
use aws_sigv4::sign::v4;
use object_s3::{ConfigError, CredentialSource, Environment, Service, ServiceConfig};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::{KmsError, decode, encode};
use crate::settings::Settings;

pub(crate) struct Aws {
    pub(crate) service: Service,
    region: String,
}

impl Aws {
    pub(crate) fn open(
        settings: &Settings,
        region: &str,
        sts_endpoint: Option<String>,
        environment: Environment<'_>,
    ) -> Result<Aws, KmsError> {
        let keys = settings.secret.clone().filter(|_| settings.entry("AWS_ACCESS_KEY_ID").is_some());
        let config = ServiceConfig {
            title: "AWS KMS",
            aws_name: "kms",
            endpoint: settings.address.clone(),
            region: region.to_owned(),
            credentials: Some(
                keys.map_or(CredentialSource::WebIdentity { sts_endpoint }, CredentialSource::Keys),
            ),
            ca: settings.entry("ca.crt"),
        };
        Ok(Aws { service: Service::open(&config, environment)?, region: region.to_owned() })
    }

    /// Returns the ID of the key behind the alias `name`, and the ciphertext.
    pub(crate) async fn encrypt(
        &self,
        name: &str,
        context: &str,
        plain: &[u8],
    ) -> Result<(String, Vec<u8>), KmsError> {
        let alias = format!("alias/{name}");
        let request =
            json!({"KeyId": alias, "Plaintext": encode(plain), "EncryptionContext": {"volume": context}});
        let answer = self.call("TrentService.Encrypt", &request).await?;
        let id = answer["KeyId"].as_str().and_then(|arn| arn.rsplit('/').next()).map(str::to_owned);
        id.zip(decode(&answer["CiphertextBlob"])).ok_or_else(|| self.malformed())
    }

    /// The ciphertext names its key, which the alias may no longer do.
    pub(crate) async fn decrypt(&self, context: &str, ciphertext: &[u8]) -> Result<Vec<u8>, KmsError> {
        let request = json!({"CiphertextBlob": encode(ciphertext), "EncryptionContext": {"volume": context}});
        let answer = self.call("TrentService.Decrypt", &request).await?;
        decode(&answer["Plaintext"]).ok_or_else(|| self.malformed())
    }

    fn malformed(&self) -> KmsError {
        KmsError::Malformed(self.service.name().to_owned())
    }

    /// `headers` and those of the signature.
    async fn signed(&self, headers: &[(&str, &str)], body: &[u8]) -> Result<Vec<(String, String)>, KmsError> {
        let identity = self.service.credentials().await?.into();
        let invalid = || KmsError::Settings(ConfigError::Endpoint(self.service.url().to_owned()));
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name("kms")
            .time(SystemTime::now())
            .settings(SigningSettings::default())
            .build();
        let params = SigningParams::from(params.map_err(|_| invalid())?);
        let url = format!("{}/", self.service.url());
        let request = SignableRequest::new("POST", url, headers.iter().copied(), SignableBody::Bytes(body));
        let (signature, _) =
            request.and_then(|request| sign(request, &params)).map_err(|_| invalid())?.into_parts();
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let mut all: Vec<(String, String)> = headers.iter().copied().map(owned).collect();
        all.extend(signature.headers().map(owned));
        Ok(all)
    }

    async fn call(&self, target: &str, request: &Value) -> Result<Value, KmsError> {
        let body = request.to_string().into_bytes();
        let unsigned = [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", target)];
        let signed = self.signed(&unsigned, &body).await?;
        let headers: Vec<(&str, &str)> =
            signed.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let began = Instant::now();
        let (status, body) = self.service.post("/", &headers, body).await?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status == 200 {
            return Ok(answer);
        }
        let code = answer["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or("no reason");
        let advice = match code {
            // Its status is 400, like that of a fault of one key.
            "ThrottlingException" => return Err(KmsError::Throttled(self.service.name().to_owned())),
            "ExpiredTokenException" | "UnrecognizedClientException" | "InvalidSignatureException" => {
                self.service.discard_credentials(began);
                "check the credentials, the region and the clock"
            }
            "AccessDeniedException" => "allow kms:Encrypt and kms:Decrypt on the key",
            "NotFoundException" => "create the alias in this account and region",
            "DisabledException" | "KMSInvalidStateException" => "enable the key, or cancel its deletion",
            "InvalidCiphertextException" => "look for an earlier key with `holdfast key list`",
            _ => "check the key and the state of the service",
        };
        let message = answer["message"].as_str().or(answer["Message"].as_str()).unwrap_or_default();
        // The message about a wrong signature quotes the request on further lines, with its session token.
        let said = format!("{code} {}", message.lines().next().unwrap_or_default());
        Err(KmsError::answered(self.service.name(), status, &said, advice))
    }
}
