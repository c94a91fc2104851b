//! The identity of a node: its certificate chain and key, the cluster's CA, and the names in a certificate.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use sterna_core::Duration;
use x509_parser::prelude::GeneralName;
use xxhash_rust::xxh3::Xxh3;

/// The names in a node's certificate, which are stored as the URI `sterna://<cluster>/<region>/<node>`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerName {
    /// The cluster.
    pub cluster: String,
    /// The region.
    pub region: String,
    /// The node.
    pub node: String,
}

/// A node's certificate chain and key, and the CA of its cluster.
#[derive(Debug)]
pub struct Identity {
    /// More than one while the CA is being replaced.
    pub(super) cas: Vec<CertificateDer<'static>>,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) name: PeerName,
    /// Another certificate and key for clients, from a public CA.
    pub(super) http: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    expiries: Expiries,
}

/// When the certificates of a node expire, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiries {
    /// The node's own certificate.
    pub node: u64,
    /// The CA that expires first.
    pub ca: u64,
    /// The separate certificate for clients, if there is one.
    pub http: Option<u64>,
}

/// Why an identity could not be loaded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read.
    #[error("read {}: {why}; {advice}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        why: String,
        /// What to do.
        advice: &'static str,
    },
    /// A file has no valid certificate or key.
    #[error("no PEM {what} in {from}: {why}")]
    Pem {
        /// A certificate or a key.
        what: &'static str,
        /// Which file.
        from: &'static str,
        /// The parser's error.
        why: String,
    },
    /// The certificate does not name a node.
    #[error("the certificate does not name a node (no URI sterna://<cluster>/<region>/<node>)")]
    Unnamed,
    /// The key does not match the certificate.
    #[error("{name}.key is not the key of {name}.pem ({why}): copy both files again")]
    OtherKey {
        /// The name of both files.
        name: String,
        /// The reason.
        why: String,
    },
    /// The certificate was not renewed in time.
    #[error("{name}.pem has expired: make a new one with `sterna cert node`")]
    Expired {
        /// The name of the file.
        name: String,
    },
    /// Other nodes refuse the certificate.
    #[error(
        "{name}.pem is not valid under the CA in ca.pem ({why}), so other nodes refuse it: make a new one with \
         `sterna cert node`, and copy it with its key and ca.pem"
    )]
    OtherCa {
        /// The name of the file.
        name: String,
        /// The reason.
        why: String,
    },
}

impl PeerName {
    /// The names in a certificate. `None` if it does not have exactly one such URI.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let uris = uris(certificate)?;
        let mut ours = uris.into_iter().filter_map(Self::parse);
        let name = ours.next()?;
        ours.next().is_none().then_some(name)
    }

    fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.strip_prefix("sterna://")?.split('/');
        let name = Self {
            cluster: parts.next()?.to_owned(),
            region: parts.next()?.to_owned(),
            node: parts.next()?.to_owned(),
        };
        parts.next().is_none().then_some(name)
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sterna://{}/{}/{}", self.cluster, self.region, self.node)
    }
}

impl Identity {
    /// Reads `ca.pem`, `<node>.pem` and `<node>.key` from a directory, and `http.pem` and `http.key` if they exist; blocks.
    pub fn load(dir: &Path, node: &str) -> Result<Self, IdentityError> {
        let read = |name: String| {
            let path = dir.join(name);
            let text = fs::File::open(&path).and_then(sterna_wire::text::read);
            text.map_err(|error| IdentityError::Read {
                path,
                why: error.to_string(),
                advice: read_advice(&error),
            })
        };
        let mut identity = Self::from_pem(
            &read("ca.pem".to_owned())?,
            &read(format!("{node}.pem"))?,
            &read(format!("{node}.key"))?,
        )?;
        if dir.join("http.pem").exists() {
            let chain = certificates(&read("http.pem".to_owned())?, "http.pem")?;
            let key = PrivateKeyDer::from_pem_slice(read("http.key".to_owned())?.as_bytes())
                .map_err(|error| pem_error("key", "http.key", &error))?;
            identity.expiries.http = chain.first().and_then(expiry);
            identity.http = Some((chain, key));
        }
        Ok(identity)
    }

    /// Parses PEM text: the CA's certificate, or several; the node's chain (its own certificate first); and its key.
    pub fn from_pem(ca: &str, chain: &str, key: &str) -> Result<Self, IdentityError> {
        let (ca_file, node_file) = ("the CA's file", "the node's certificate file");
        let cas = certificates(ca, ca_file)?;
        let chain = certificates(chain, node_file)?;
        for (found, from) in [(&cas, ca_file), (&chain, node_file)] {
            if found.is_empty() {
                let error = pem::Error::NoItemsFound;
                return Err(pem_error("certificate", from, &error));
            }
        }
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|error| pem_error("key", "the node's key file", &error))?;
        let leaf = chain.first().ok_or(IdentityError::Unnamed)?;
        let name = PeerName::of(leaf).ok_or(IdentityError::Unnamed)?;
        check_key(&name.node, &chain, &key)?;
        Ok(Self {
            expiries: Expiries {
                node: expiry(leaf).unwrap_or(0),
                ca: cas.iter().filter_map(expiry).min().unwrap_or(0),
                http: None,
            },
            cas,
            chain,
            key,
            name,
            http: None,
        })
    }

    /// Checks whether other nodes accept the certificate: a CA in `ca.pem` covers it, and it has not expired. Also checks the key of the
    /// certificate for clients. `now_s` is in seconds since 1970.
    pub fn check(&self, now_s: u64) -> Result<(), IdentityError> {
        if let Some((chain, key)) = &self.http {
            check_key("http", chain, key)?;
        }
        let name = self.name.node.clone();
        if self.expires() <= now_s {
            return Err(IdentityError::Expired { name });
        }
        let verified = || {
            let provider = Arc::new(crypto_provider());
            let verifier = WebPkiClientVerifier::builder_with_provider(self.roots()?, provider)
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
            verify(&*verifier, &self.chain, now_s)
        };
        verified().map_err(|error| {
            // These errors include the current time. Leave it out, so that the message is the same at each check.
            let is_early_or_late = matches!(
                error,
                rustls::Error::InvalidCertificate(
                    CertificateError::NotValidYetContext { .. }
                        | CertificateError::ExpiredContext { .. }
                )
            );
            let why = if is_early_or_late {
                "not valid at this time".to_owned()
            } else {
                error.to_string()
            };
            IdentityError::OtherCa { name, why }
        })
    }

    /// The CAs whose certificates this node accepts.
    pub(super) fn roots(&self) -> Result<Arc<RootCertStore>, rustls::Error> {
        let mut roots = RootCertStore::empty();
        for ca in &self.cas {
            roots.add(ca.clone())?;
        }
        Ok(Arc::new(roots))
    }

    /// A hash of all certificates, to notice when they change.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = Xxh3::new();
        let http = self.http.iter().flat_map(|(chain, _)| chain);
        for certificate in self.cas.iter().chain(&self.chain).chain(http) {
            hash.update(certificate);
        }
        hash.digest()
    }

    /// When the node's certificate expires, in seconds since 1970.
    pub fn expires(&self) -> u64 {
        self.expiries.node
    }

    /// When each of the certificates expires.
    pub fn expiries(&self) -> Expiries {
        self.expiries
    }

    /// Whether clients accept the node's certificate at this host name or IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        names_host(&self.chain, host)
    }

    /// The names in the certificate.
    pub fn name(&self) -> &PeerName {
        &self.name
    }
}

/// Whether the first certificate of a chain is valid for this host name or IP address.
pub(super) fn names_host(chain: &[CertificateDer<'_>], host: &str) -> bool {
    let leaf = chain
        .first()
        .and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.zip(ServerName::try_from(host).ok())
        .is_some_and(|(leaf, host)| rustls::client::verify_server_name(&leaf, &host).is_ok())
}

/// Whether the first certificate of a chain is valid for any IP address.
pub(super) fn names_an_address(chain: &[CertificateDer<'_>]) -> bool {
    let leaf = chain
        .first()
        .and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
    let names = leaf
        .as_ref()
        .and_then(|(_, leaf)| leaf.subject_alternative_name().ok()?);
    let mut names = names.iter().flat_map(|names| &names.value.general_names);
    names.any(|name| matches!(name, GeneralName::IPAddress(_)))
}

/// The URIs among the subject alternative names of a certificate.
pub(super) fn uris<'a>(certificate: &'a CertificateDer<'_>) -> Option<Vec<&'a str>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    let mut uris = Vec::new();
    for name in &names.value.general_names {
        if let GeneralName::URI(uri) = name {
            uris.push(*uri);
        }
    }
    Some(uris)
}

fn certificates(
    text: &str,
    from: &'static str,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| pem_error("certificate", from, &error))
}

/// Checks whether a key belongs to the first certificate of a chain. `name` is the stem of both file names, for errors.
pub(super) fn check_key(
    name: &str,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<(), IdentityError> {
    let provider = crypto_provider();
    let checked = CertifiedKey::from_der(chain.to_vec(), key.clone_key(), &provider);
    checked.map(drop).map_err(|error| IdentityError::OtherKey {
        name: name.to_owned(),
        why: error.to_string(),
    })
}

/// Checks a chain at a time in seconds since 1970.
pub(super) fn verify(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'_>],
    now_s: u64,
) -> Result<(), rustls::Error> {
    let (leaf, intermediates) = chain
        .split_first()
        .ok_or(rustls::Error::NoCertificatesPresented)?;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
    verifier
        .verify_client_cert(leaf, intermediates, now)
        .map(drop)
}

fn read_advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::NotFound {
        "copy it there. `sterna cert init` and `sterna cert node` make the files of a node"
    } else if error.kind() == io::ErrorKind::PermissionDenied {
        "let the user that runs the node read it"
    } else {
        "copy it again"
    }
}

pub(super) fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    u64::try_from(certificate.validity().not_after.timestamp()).ok()
}

/// The SHA-256 hash of a certificate's public key (its SubjectPublicKeyInfo), in hex digits.
pub(super) fn key_hash(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let hash = digest(&SHA256, certificate.public_key().raw);
    Some(HEXLOWER.encode(hash.as_ref()))
}

fn pem_error(what: &'static str, from: &'static str, error: &pem::Error) -> IdentityError {
    let why = if matches!(error, pem::Error::MissingSectionEnd { .. }) {
        "the file ends early: copy it again".to_owned()
    } else {
        error.to_string()
    };
    IdentityError::Pem { what, from, why }
}

/// The algorithms of all TLS connections of a node.
pub(super) fn crypto_provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use crate::{make_ca, make_node};

    use super::*;

    #[test]
    fn names_are_read_exactly() {
        let name = PeerName::parse("sterna://c/eu/eu-1").unwrap();
        assert_eq!(name.to_string(), "sterna://c/eu/eu-1");
        for other in ["https://c/eu/eu-1", "sterna://c/eu", "sterna://c/eu/eu-1/x"] {
            assert_eq!(PeerName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn missing_files_and_garbage_are_refused_in_words() {
        let dir = tempfile::tempdir().unwrap();
        let error = Identity::load(dir.path(), "eu-1").unwrap_err();
        assert!(error.to_string().contains("sterna cert"), "{error}");
        let error = Identity::from_pem("x", "y", "z").unwrap_err();
        assert!(error.to_string().contains("the CA's file"), "{error}");
    }

    #[test]
    fn files_that_do_not_fit_are_named() {
        const DAY: u64 = 86_400;
        let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(20_000 * DAY);
        let now_s = 20_000 * DAY;
        let name = PeerName::parse("sterna://c/eu/eu-1").unwrap();
        let [ca, other_ca] = [(); 2].map(|()| make_ca(begin, "c").unwrap());
        let [pair, renewed] = [(); 2].map(|()| make_node(begin, &ca, &name, 10).unwrap());
        let foreign = make_node(begin, &other_ca, &name, 10).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let check = |files: [(&str, &str); 5], now_s: u64| {
            for (name, text) in files {
                fs::write(dir.path().join(name), text).unwrap();
            }
            let checked = Identity::load(dir.path(), "eu-1").and_then(|found| found.check(now_s));
            checked.map_or_else(|error| error.to_string(), |()| "fits".to_owned())
        };
        let files = [
            ("ca.pem", ca.certificate.as_str()),
            ("eu-1.pem", pair.certificate.as_str()),
            ("eu-1.key", pair.key.as_str()),
            ("http.pem", foreign.certificate.as_str()),
            ("http.key", foreign.key.as_str()),
        ];
        assert_eq!(check(files, now_s), "fits");
        let with_crlf = files.map(|(name, text)| (name, text.replace('\n', "\r\n")));
        let windows = with_crlf
            .each_ref()
            .map(|(name, text)| (*name, text.as_str()));
        assert_eq!(check(windows, now_s), "fits");
        let both_cas = ca.certificate.clone() + &other_ca.certificate;
        let end = "-----END CERTIFICATE-----";
        for (changed, text, wanted) in [
            (
                "eu-1.pem",
                renewed.certificate.as_str(),
                "eu-1.key is not the key of eu-1.pem",
            ),
            ("http.key", &pair.key, "http.key is not the key of http.pem"),
            (
                "ca.pem",
                &other_ca.certificate,
                "not valid under the CA in ca.pem",
            ),
            ("ca.pem", &both_cas, "fits"),
            ("ca.pem", "", "the CA's file"),
            (
                "ca.pem",
                both_cas.trim_end().trim_end_matches(end),
                "the CA's file",
            ),
            (
                "eu-1.pem",
                pair.certificate.trim_end().trim_end_matches(end),
                "the node's certificate file",
            ),
            ("eu-1.key", "", "the node's key file"),
        ] {
            let changed = files.map(|(name, old)| (name, if name == changed { text } else { old }));
            let found = check(changed, now_s);
            assert!(found.contains(wanted), "{wanted}: {found}");
        }
        assert!(check(files, now_s + 10 * DAY).contains("eu-1.pem has expired"));
        assert!(check(files, now_s - 2 * DAY).contains("not valid at this time"));
    }
}
