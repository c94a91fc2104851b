//! Creates the CA of a cluster and the certificates of its nodes, as PEM text.

use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use sterna_core::Duration;

use super::identity::{PeerName, check_key, key_hash, uris};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Validity of a CA. It should outlast the cluster, because a new CA needs new certificates for all nodes at once.
const CA_DAYS: u32 = 20 * 365;
/// Longest validity of a node's certificate, in days.
const NODE_DAYS_MAX: u32 = 10 * 365;
/// The names of administrators are stored as the URI `sterna-admin://<cluster>/<name>`.
const ADMIN_SCHEME: &str = "sterna-admin://";
/// Longest name. This is the limit of a DNS label.
const NAME_BYTES_MAX: usize = 63;

/// A certificate and its private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// The certificate.
    pub certificate: String,
    /// The private key. Keep it secret.
    pub key: String,
}

impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pem").finish_non_exhaustive()
    }
}

/// Why a certificate was not created.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CertError {
    /// An invalid name.
    #[error("`{name}` cannot be a {what}'s name: use 1 to 63 letters, digits, `-` or `_`")]
    Name {
        /// Cluster, region or node.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// An invalid validity.
    #[error("{days} days: a node's certificate is valid for 1 to {NODE_DAYS_MAX} days")]
    Days {
        /// The requested days.
        days: u32,
    },
    /// The CA was not created by `make_ca` for this cluster.
    #[error(
        "this CA is {found}, not the CA of cluster `{cluster}`: use the directory of that cluster's CA"
    )]
    OtherCluster {
        /// The requested cluster.
        cluster: String,
        /// The cluster of the CA.
        found: String,
    },
    /// The CA's certificate or key is invalid, or signing failed.
    #[error("sign the certificate: {why}")]
    Sign {
        /// The library's error.
        why: String,
    },
}

impl From<rcgen::Error> for CertError {
    fn from(error: rcgen::Error) -> Self {
        Self::Sign {
            why: error.to_string(),
        }
    }
}

/// Creates a CA for a cluster, with an ECDSA key, which browsers accept.
pub fn make_ca(now: SystemTime, cluster: &str) -> Result<Pem, CertError> {
    check_name("cluster", cluster)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = base_params(&format!("Sterna CA of {cluster}"), now, CA_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.subject_alt_names = vec![SanType::URI(ca_uri(cluster).as_str().try_into()?)];
    Ok(Pem {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}

/// What a certificate is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Subject {
    /// A node, and the host names and IP addresses at which clients reach it.
    Node(PeerName, Vec<String>),
    /// An administrator of a cluster, by name.
    Admin {
        /// The cluster.
        cluster: String,
        /// The name.
        name: String,
    },
}

/// Creates a certificate for a node or an administrator, with its own ECDSA key, signed by the cluster's CA. It is valid from one day
/// before `now` until `days` after it.
pub fn make_certificate(
    now: SystemTime,
    ca: &Pem,
    subject: &Subject,
    days: u32,
) -> Result<Pem, CertError> {
    let (cluster, name) = match subject {
        Subject::Node(peer, _) => {
            check_name("region", &peer.region)?;
            (&peer.cluster, &peer.node)
        }
        Subject::Admin { cluster, name } => (cluster, name),
    };
    check_name("cluster", cluster)?;
    check_name("node or administrator", name)?;
    if days == 0 || days > NODE_DAYS_MAX {
        return Err(CertError::Days { days });
    }
    check_ca(ca, cluster)?;
    let issuer = Issuer::from_ca_cert_pem(&ca.certificate, KeyPair::from_pem(&ca.key)?)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = base_params(name, now, days);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    match subject {
        Subject::Node(peer, hosts) => {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
            let dns = format!("{}.{}.{}.sterna", peer.node, peer.region, peer.cluster);
            params.subject_alt_names = vec![
                SanType::URI(peer.to_string().as_str().try_into()?),
                SanType::DnsName(dns.as_str().try_into()?),
            ];
            for host in hosts {
                let name = match host.parse() {
                    Ok(address) => SanType::IpAddress(address),
                    Err(_) => SanType::DnsName(host.as_str().try_into()?),
                };
                params.subject_alt_names.push(name);
            }
        }
        Subject::Admin { cluster, name } => {
            let uri = format!("{ADMIN_SCHEME}{cluster}/{name}");
            params.subject_alt_names = vec![SanType::URI(uri.as_str().try_into()?)];
        }
    }
    Ok(Pem {
        certificate: params.signed_by(&key, &issuer)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Creates a certificate for a node; see [`make_certificate`].
pub fn make_node(now: SystemTime, ca: &Pem, name: &PeerName, days: u32) -> Result<Pem, CertError> {
    make_certificate(now, ca, &Subject::Node(name.clone(), Vec::new()), days)
}

/// Reads the first certificate in a PEM text. Returns whose it is, without the hosts of a node, and the hash by which its public key is
/// revoked. `None` unless it is the certificate of a node or an administrator.
pub fn read_certificate(pem: &str) -> Option<(Subject, String)> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;

    let subject = match admin_names(&certificate) {
        Some((cluster, name)) => Subject::Admin { cluster, name },
        None => Subject::Node(PeerName::of(&certificate)?, Vec::new()),
    };
    Some((subject, key_hash(&certificate)?))
}

/// The name in an administrator's certificate. `None` if it is another certificate.
pub(super) fn admin_of(certificate: &CertificateDer<'_>, cluster: &str) -> Option<String> {
    let (found, name) = admin_names(certificate)?;
    (found == cluster).then_some(name)
}

/// The names of the cluster and of the administrator.
fn admin_names(certificate: &CertificateDer<'_>) -> Option<(String, String)> {
    let uri = uri_of(certificate)?;
    let (cluster, name) = uri.strip_prefix(ADMIN_SCHEME)?.split_once('/')?;
    Some((cluster.to_owned(), name.to_owned()))
}

fn base_params(common_name: &str, now: SystemTime, days: u32) -> CertificateParams {
    let mut name = rcgen::DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    params
}

fn ca_uri(cluster: &str) -> String {
    format!("sterna://{cluster}")
}

fn check_name(what: &'static str, name: &str) -> Result<(), CertError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        Ok(())
    } else {
        Err(CertError::Name {
            what,
            name: name.to_owned(),
        })
    }
}

fn check_ca(ca: &Pem, cluster: &str) -> Result<(), CertError> {
    let failed = |why: String| CertError::Sign { why };
    let certificate = CertificateDer::from_pem_slice(ca.certificate.as_bytes())
        .map_err(|error| failed(error.to_string()))?;
    let found = uri_of(&certificate).unwrap_or_else(|| "not one of Sterna's".to_owned());
    if found != ca_uri(cluster) {
        return Err(CertError::OtherCluster {
            cluster: cluster.to_owned(),
            found,
        });
    }
    let key = PrivateKeyDer::from_pem_slice(ca.key.as_bytes())
        .map_err(|error| failed(error.to_string()))?;
    check_key("ca", &[certificate], &key).map_err(|error| failed(error.to_string()))
}

/// The first URI among the names of a certificate.
fn uri_of(certificate: &CertificateDer<'_>) -> Option<String> {
    uris(certificate)?.first().map(|uri| (*uri).to_owned())
}

#[cfg(test)]
mod tests {
    use crate::Identity;

    use super::*;

    fn name(cluster: &str) -> PeerName {
        PeerName {
            cluster: cluster.to_owned(),
            region: "eu".to_owned(),
            node: "eu-1".to_owned(),
        }
    }

    #[test]
    fn node_certificate_says_its_names() {
        let now = SystemTime::UNIX_EPOCH + DAY * 20_000;
        let ca = make_ca(now, "demo").unwrap();
        let node = make_node(now, &ca, &name("demo"), 30).unwrap();
        let identity = Identity::from_pem(&ca.certificate, &node.certificate, &node.key).unwrap();
        assert_eq!(identity.name(), &name("demo"));
    }

    #[test]
    fn a_certificate_file_tells_its_holder_and_its_key() {
        let now = SystemTime::UNIX_EPOCH + DAY * 20_000;
        let ca = make_ca(now, "demo").unwrap();
        let admin = Subject::Admin {
            cluster: "demo".to_owned(),
            name: "ada".to_owned(),
        };

        for subject in [admin, Subject::Node(name("demo"), Vec::new())] {
            let [first, renewed] =
                [(); 2].map(|()| make_certificate(now, &ca, &subject, 1).unwrap());
            let (found, hash) = read_certificate(&first.certificate).unwrap();
            assert_eq!((&found, hash.len()), (&subject, 64));
            assert_ne!(read_certificate(&renewed.certificate).unwrap().1, hash);

            let chain = first.certificate + &ca.certificate;
            let edited = chain.replace('\n', "\r\n");
            assert_eq!(read_certificate(&edited), Some((subject, hash)));
        }
        assert_eq!(read_certificate(&ca.certificate), None);
        assert_eq!(read_certificate(&ca.key), None);
    }

    #[test]
    fn invalid_requests_are_refused() {
        let now = SystemTime::UNIX_EPOCH + DAY * 20_000;
        let ca = make_ca(now, "demo").unwrap();
        assert!(matches!(make_ca(now, "a/b"), Err(CertError::Name { .. })));
        assert!(matches!(
            make_node(now, &ca, &name("other"), 30),
            Err(CertError::OtherCluster { .. })
        ));
        assert_eq!(
            make_node(now, &ca, &name("demo"), 0),
            Err(CertError::Days { days: 0 })
        );
        let key = make_ca(now, "demo").unwrap().key;
        let error = make_node(now, &Pem { key, ..ca }, &name("demo"), 30).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("ca.key is not the key of ca.pem"),
            "{error}"
        );
    }
}
