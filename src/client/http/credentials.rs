//! How a client authenticates itself, and which CAs it trusts.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme,
};
use sterna_wire::text;

use super::Error;

/// A file with more CAs is a bundle of public ones, whose names would bloat the handshake.
const NAMED_CAS_MAX: usize = 8;

/// For nodes that need a token or a certificate. See docs/access.md.
#[derive(Args, Clone, Default)]
pub struct Credentials {
    /// The CA of the nodes, for https endpoints [default: the CAs of this system]
    #[arg(long, global = true, env = "STERNA_CA", value_name = "FILE")]
    #[arg(help_heading = "Access")]
    pub ca: Option<PathBuf>,
    /// An access token, or @FILE to read it from a file
    #[arg(
        long,
        global = true,
        env = "STERNA_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN"
    )]
    #[arg(help_heading = "Access")]
    pub token: Option<String>,
    /// The certificate of an administrator. The key is beside it, with the ending .key
    #[arg(long, global = true, env = "STERNA_CLIENT_CERT", value_name = "FILE")]
    #[arg(help_heading = "Access")]
    pub client_cert: Option<PathBuf>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::Credentials(format!("read {}: {error}", path.display()))
}

/// Reads a PEM file. The comments between its sections need not be UTF-8: some bundles of CAs have names in Latin-1 there.
fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    let mut pem = Vec::new();
    let file = File::open(path).and_then(text::stream);

    let read = file.and_then(|mut file| file.read_to_end(&mut pem));
    read.map_err(|error| unreadable(path, &error))?;
    Ok(pem)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_pem(path)?).collect();
    found.map_err(|error| {
        Error::Credentials(format!("no PEM certificate in {}: {error}", path.display()))
    })
}

impl Credentials {
    /// The token itself, read from its file if it was given as `@FILE`.
    pub(super) fn token(&self) -> Result<Option<String>, Error> {
        let Some(token) = &self.token else {
            return Ok(None);
        };
        let Some(file) = token.strip_prefix('@') else {
            return Ok(Some(token.clone()));
        };

        let text = File::open(file).and_then(text::read);
        let text = text.map_err(|error| unreadable(Path::new(file), &error))?;

        let token = text.trim();
        if token.is_empty() {
            return Err(Error::Credentials(format!("{file} has no token")));
        }
        Ok(Some(token.to_owned()))
    }

    /// Like [`Self::tls`], but refuses a file of CAs that is empty, as it is for a moment while it is overwritten.
    pub(super) fn checked_tls(&self) -> Result<ClientConfig, Error> {
        if let Some(path) = &self.ca
            && certificates(path)?.is_empty()
        {
            let why = format!("no PEM certificate in {}", path.display());
            return Err(Error::Credentials(why));
        }
        self.tls()
    }

    /// Builds the TLS configuration.
    #[doc(hidden)]
    pub fn tls(&self) -> Result<ClientConfig, Error> {
        let failed = |error: rustls::Error| Error::Credentials(error.to_string());
        let mut roots = RootCertStore::empty();
        match &self.ca {
            Some(path) => {
                for ca in certificates(path)? {
                    roots.add(ca).map_err(failed)?;
                }
            }
            None => {
                let found = rustls_native_certs::load_native_certs();
                roots.add_parsable_certificates(found.certs);
            }
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(failed)?;
        let config = if self.ca.is_some() && (1..=NAMED_CAS_MAX).contains(&roots.len()) {
            let names = roots.subjects();
            let verifier =
                WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
            let verifier = verifier.map_err(|error| Error::Credentials(error.to_string()))?;
            config
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(NamedCas { verifier, names }))
        } else {
            config.with_root_certificates(roots)
        };
        let Some(path) = &self.client_cert else {
            return Ok(config.with_no_client_auth());
        };
        let key_path = path.with_extension("key");
        let key = PrivateKeyDer::from_pem_slice(&read_pem(&key_path)?)
            .map_err(|error| Error::Credentials(format!("{}: {error}", key_path.display())))?;
        config
            .with_client_auth_cert(certificates(path)?, key)
            .map_err(failed)
    }
}

/// The standard verifier, which also tells the server its CAs. A node that has a public certificate for the same name then shows its own.
#[derive(Debug)]
struct NamedCas {
    verifier: Arc<WebPkiServerVerifier>,
    names: Vec<DistinguishedName>,
}

impl ServerCertVerifier for NamedCas {
    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.names)
    }

    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verifier
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_powershell_saves_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let credentials = Credentials {
            token: Some(format!("@{}", file.path().display())),
            ..Credentials::default()
        };

        for bytes in [&b"\xff\xfea\0b\0\r\0\n\0"[..], b"\xef\xbb\xbfab\r\n"] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(credentials.token().unwrap().unwrap(), "ab");
        }

        std::fs::write(&file, b"a\xfc").unwrap();
        let error = credentials.token().unwrap_err().to_string();
        assert!(error.contains("line 1 is not UTF-8"), "{error}");

        std::fs::write(&file, b"\xff\xfe\r\0\n\0").unwrap();
        let error = credentials.token().unwrap_err().to_string();
        assert!(error.contains("has no token"), "{error}");
    }
}
