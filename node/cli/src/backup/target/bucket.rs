//! Opens a bucket with the settings in the environment.
//!
//! Invariants:
//!
//! - Only checked settings reach `object_store`, which panics at one that fits in no URL or header.
//! - No error shows the value of a credential.

use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;
use starling_client::transport::tls::cryptography;

use super::retry::explain;

/// The longest URL of a server, and the longest bucket with its prefix.
const LENGTH_MAX: usize = 1024;

/// The variables that begin with `AWS_`, without blanks around their values.
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(super) fn from_environment() -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with("AWS_"))?;
            Some((name, value.to_string_lossy().trim().to_owned()))
        });
        Self(variables.collect())
    }

    /// Opens `bucket/prefix`, without a request. Those fail once nothing has arrived for `silence`.
    pub(super) fn open(
        &self,
        place: &str,
        silence: Option<Duration>,
    ) -> Result<Box<dyn ObjectStore>, String> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        if LENGTH_MAX < place.len() {
            return Err("the name is longer than S3 allows".to_owned());
        }
        if bucket.is_empty() || !has_only(bucket, ".-_") {
            return Err(
                "expected s3://bucket/prefix, with letters, digits, '.' and '-' in the bucket"
                    .to_owned(),
            );
        }
        let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
        // Other credentials would be used without a word.
        if self.get("AWS_PROFILE").is_some() && self.get("AWS_ACCESS_KEY_ID").is_none() {
            let text = "AWS_PROFILE is set, but profiles are not read: set AWS_REGION and the variables that `aws configure export-credentials --format env` prints, or unset it";
            return Err(text.to_owned());
        }
        // It fails only if one is installed already.
        let _ = cryptography().install_default();
        let mut builder = AmazonS3Builder::new()
            .with_client_options(self.options(silence)?)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let checksums = self.get("AWS_REQUEST_CHECKSUM_CALCULATION").unwrap_or_default();
        if !checksums.eq_ignore_ascii_case("when_required") {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        for (name, value) in &self.0 {
            let Ok(key) = name.to_ascii_lowercase().parse::<Key>() else { continue };
            self.check(key, value).map_err(|expected| format!("{name}: expected {expected}"))?;
            if !value.is_empty() {
                builder = builder.with_config(key, value);
            }
        }
        let store = builder.with_bucket_name(bucket).build().map_err(|error| explain(&error))?;
        Ok(Box::new(PrefixStore::new(store, prefix)))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn endpoint(&self) -> Option<&str> {
        ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
            .iter()
            .find_map(|it| self.get(it))
    }

    /// Whether it may talk to Amazon's servers, if only for credentials.
    fn needs_amazon(&self) -> bool {
        self.endpoint().is_none() || self.get("AWS_ROLE_ARN").is_some()
    }

    fn options(&self, silence: Option<Duration>) -> Result<ClientOptions, String> {
        // Who names such an endpoint has chosen to go without TLS.
        let is_plain = self.endpoint().is_some_and(|it| it.starts_with("http://"));
        let mut options = ClientOptions::new()
            .with_timeout_disabled()
            .with_allow_http(is_plain)
            .with_no_system_certificates(is_plain && !self.needs_amazon());
        if let Some(silence) = silence {
            options = options.with_read_timeout(silence);
        }
        let Some(path) = self.get("AWS_CA_BUNDLE") else { return Ok(options) };
        let pem = read(path).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?;
        let authorities = Certificate::from_pem_bundle(&pem).unwrap_or_default();
        if authorities.is_empty() {
            return Err(format!("AWS_CA_BUNDLE: {path}: expected certificates in PEM"));
        }
        Ok(authorities.into_iter().fold(options, ClientOptions::with_root_certificate))
    }

    /// The error says what was expected.
    fn check(&self, key: Key, value: &str) -> Result<(), &'static str> {
        let (holds, expected) = match key {
            // An empty endpoint is a slip that would send the data to Amazon.
            _ if value.is_empty() && !matches!(key, Key::Endpoint | Key::S3Endpoint) => {
                return Ok(());
            }
            Key::Endpoint
            | Key::S3Endpoint
            | Key::StsEndpoint
            | Key::MetadataEndpoint
            | Key::ContainerCredentialsFullUri => {
                (is_url(value), "http://HOST:PORT or https://HOST")
            }
            Key::ContainerCredentialsRelativeUri => (
                value.starts_with('/') && is_url(&format!("http://host{value}")),
                "the path of a URL",
            ),
            Key::Region | Key::DefaultRegion if self.needs_amazon() => {
                let is_label = has_only(value, "-") && is_url(&format!("https://{value}.example"));
                (is_label, "a region such as us-east-1")
            }
            // One that cannot be read is reported when it is needed.
            Key::ContainerAuthorizationTokenFile => {
                (is_line(&read(value).unwrap_or_default()), "a file without a line break")
            }
            Key::WebIdentityTokenFile | Key::Client(ClientConfigKey::ProxyCaCertificate) => {
                return Ok(());
            }
            // It is never sent.
            Key::SecretAccessKey => (!value.contains('\n'), "one line"),
            _ => (is_line(value.as_bytes()), "one line of ASCII"),
        };
        if holds { Ok(()) } else { Err(expected) }
    }
}

/// The beginning of a file, which is all of one that has certificates or a token.
fn read(path: &str) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(16 << 20).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a text has only letters, digits and these marks.
fn has_only(text: &str, marks: &str) -> bool {
    text.chars().all(|it| it.is_ascii_alphanumeric() || marks.contains(it))
}

fn is_line(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| (b' '..=b'~').contains(byte))
}

fn is_url(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    text.len() <= LENGTH_MAX
        && !host.is_empty()
        && has_only(host, "-._:[]")
        && has_only(path, "-._~:/%?=&+@")
        && Url::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_cannot_work_is_refused_by_its_name() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
            ("AWS_ENDPOINT_URL", ""),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
            ("AWS_ENDPOINT_URL_S3", "http:///path"),
            ("AWS_REGION", "US East"),
            ("AWS_ACCESS_KEY_ID", "two\nlines"),
            ("AWS_SESSION_TOKEN", "two\nlines"),
            ("AWS_PROFILE", "work"),
            ("AWS_CA_BUNDLE", "/dev/null"),
        ] {
            let settings = Settings([(name.to_owned(), value.to_owned())].into());
            let problem = settings.open("bucket/prefix", None).unwrap_err();
            assert!(problem.starts_with(name), "{problem}");
        }
    }
}
