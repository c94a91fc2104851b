//! Makes clients of object storage from the variables of the environment.

use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use axum::http::Uri;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig};
use sterna_wire::text;

/// How long a request is repeated.
const PATIENCE: Duration = Duration::from_secs(90);
/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Enough for a full object at 1 Mbit/s. Other requests have the library's 30 s, so that a dead connection is soon replaced.
const LARGE_UPLOAD_TIMEOUT: Duration = Duration::from_mins(3);

pub(super) type Objects = Arc<dyn ObjectStore>;

/// What differs between requests, but can only be set for a whole client.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Profile {
    pub(super) is_large_upload: bool,
    /// Object Lock demands checksums, and some other servers refuse them.
    pub(super) has_checksums: bool,
}

pub(super) fn connect(scheme: &str, bucket: &str, profile: Profile) -> io::Result<Objects> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    // This fails only if a provider is installed already.
    _ = provider.install_default();

    let mut retry = RetryConfig {
        backoff: BackoffConfig {
            max_backoff: PAUSE_MAX,
            ..BackoffConfig::default()
        },
        max_retries: 1000,
        retry_timeout: PATIENCE,
    };
    // Plain HTTP is used only if the operator sets such an endpoint.
    let mut options = ClientOptions::new().with_allow_http(true);
    if profile.is_large_upload {
        options = options.with_timeout(LARGE_UPLOAD_TIMEOUT);
        retry.retry_timeout += LARGE_UPLOAD_TIMEOUT;
    }

    Ok(match scheme {
        "gs" => {
            let mut builder = GoogleCloudStorageBuilder::from_env().with_client_options(options);
            for (key, value) in variables("GOOGLE_") {
                builder = builder.with_config(key, value);
            }
            Arc::new(builder.with_bucket_name(bucket).with_retry(retry).build()?)
        }
        "az" => {
            let mut builder = MicrosoftAzureBuilder::from_env().with_client_options(options);
            for (key, value) in variables("AZURE_") {
                builder = builder.with_config(key, value);
            }
            let builder = builder.with_allow_http(true).with_container_name(bucket);
            Arc::new(builder.with_retry(retry).build()?)
        }
        _ => {
            check_variables()?;
            // Not every server has `DeleteObjects`.
            let mut builder = AmazonS3Builder::new()
                .with_client_options(with_ca_bundle(options))
                .with_disable_bulk_delete(true);
            if profile.has_checksums {
                builder = builder.with_checksum_algorithm(Checksum::SHA256);
            }
            for (key, value) in variables("AWS_") {
                builder = builder.with_config(key, value);
            }
            let builder = builder.with_allow_http(true).with_bucket_name(bucket);
            Arc::new(builder.with_retry(retry).build()?)
        }
    })
}

/// The library's settings in the environment. They are applied after our defaults, so that they win.
fn variables<Key: std::str::FromStr>(prefix: &str) -> impl Iterator<Item = (Key, String)> {
    env::vars_os().filter_map(move |(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        let key = name.to_ascii_lowercase().parse().ok()?;
        Some((key, value.into_string().ok()?))
    })
}

/// Also trusts the certificates in `AWS_CA_BUNDLE`. A wrong value is no error, because the server may not need them.
fn with_ca_bundle(options: ClientOptions) -> ClientOptions {
    let Some(path) = env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) else {
        return options;
    };

    let mut pem = Vec::new();
    let file = File::open(&path).and_then(text::stream);
    let read = file.and_then(|mut file| file.read_to_end(&mut pem));

    match read.and_then(|_| Ok(Certificate::from_pem_bundle(&pem)?)) {
        Ok(all) => all
            .into_iter()
            .fold(options, ClientOptions::with_root_certificate),
        Err(error) => {
            tracing::warn!("AWS_CA_BUNDLE is ignored: read {}: {error}", path.display());
            options
        }
    }
}

/// Refuses values that make the library panic.
fn check_variables() -> io::Result<()> {
    let is_url = |text: &str| text.parse::<Uri>().is_ok_and(|url| url.scheme().is_some());
    for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        if env::var(name).is_ok_and(|text| !is_url(&text)) {
            return Err(io::Error::other(format!(
                "{name} must be a URL, such as https://s3.example.com:9000"
            )));
        }
    }
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION"] {
        if env::var(name).is_ok_and(|text| text.contains(char::is_control)) {
            return Err(io::Error::other(format!(
                "remove the line break from {name}"
            )));
        }
    }
    Ok(())
}
