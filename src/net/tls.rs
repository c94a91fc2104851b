//! Mutual TLS 1.3: verifies the peer's certificate, on both sides of a connection.
//!
//! webpki checks the chain against the cluster's CA. Then we compare the names in the certificate with the topology and, on outgoing
//! connections, with the expected node. Session resumption and 0-RTT are disabled, so these checks apply to every connection.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use arc_swap::ArcSwap;
use quinn::Connection;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore, SignatureScheme,
};
use tokio::sync::watch;

use sterna_core::{CLUSTER_VERSION_MIN, NodeId};

use super::config::PeerInfo;
use super::identity::{Expiries, Identity, PeerName, crypto_provider, key_hash};

/// Prefix of the ALPN protocols. A node offers one for each cluster version, and TLS picks the highest common one. It also offers those
/// that it refuses, because only a complete handshake lets it tell an older program why.
const PROTOCOL: &str = "sterna/";
/// The protocol of the probes of `sterna doctor`.
const PROBE_PROTOCOL: &str = "sterna-doctor/1";
/// Doctors recognise a refusal by these words.
pub(super) const NOT_IN_TOPOLOGY: &str = "not in this node's topology";

fn protocols(cluster_version: u16) -> Vec<Vec<u8>> {
    let versions = (1..=cluster_version).rev();
    let name = |version| format!("{PROTOCOL}{version}").into_bytes();
    versions.map(name).collect()
}

/// The highest cluster version that both sides of a connection know.
pub(super) fn common_version(connection: &Connection) -> u16 {
    let version = protocol(connection).and_then(|name| name.strip_prefix(PROTOCOL)?.parse().ok());
    version.unwrap_or_default()
}

/// Whether a doctor has opened this connection, and not a node.
pub(super) fn is_probe(connection: &Connection) -> bool {
    protocol(connection).is_some_and(|name| name == PROBE_PROTOCOL)
}

/// The peer's certificate, which TLS has already verified.
pub(super) fn certificate(
    connection: &Connection,
) -> Result<CertificateDer<'static>, CertificateError> {
    connection
        .peer_identity()
        .and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok())
        .and_then(|chain| chain.into_iter().next())
        .ok_or(CertificateError::Unnamed)
}

fn protocol(connection: &Connection) -> Option<String> {
    let data = connection.handshake_data()?;
    String::from_utf8(data.downcast::<HandshakeData>().ok()?.protocol?).ok()
}

/// A peer does not support the cluster version. Both sides log this.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the cluster version is at least {cluster_version}, but node `{node}` supports only versions up to {known}: stop it, and start the release of the other nodes there. See docs/upgrading.md"
)]
pub(super) struct VersionError {
    node: String,
    known: u16,
    cluster_version: u16,
}

/// Why a peer's certificate was rejected, and what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error(
        "its certificate is not valid under this cluster's CA ({why}): create a new one with `sterna cert node` in the directory of this cluster's CA. If the CA is being replaced, first copy the new ca.pem to all nodes"
    )]
    Chain { why: String },
    #[error("its certificate does not name a node: create one with `sterna cert node`")]
    Unnamed,
    #[error(
        "its certificate {name} is of another cluster than `{cluster}`: check its address in the topology, or its certificate"
    )]
    Cluster { name: PeerName, cluster: String },
    #[error(
        "its certificate {name} names a node that is {NOT_IN_TOPOLOGY}: add it to the topology, or check the certificate"
    )]
    Unknown { name: PeerName },
    #[error("{name} was removed from the cluster")]
    Removed { name: PeerName },
    #[error(
        "the certificate of {name} was revoked: give that node a new one, from `sterna cert node`"
    )]
    Revoked { name: PeerName },
    #[error(
        "its certificate {name} names another region than the topology, which has this node in `{region}`: create a new certificate"
    )]
    Region { name: PeerName, region: String },
    #[error(
        "its certificate {name} is not that of `{expected}`, the expected node: check the address of `{expected}` in the topology"
    )]
    OtherNode { name: PeerName, expected: String },
}

/// The nodes whose certificates are accepted.
#[derive(Debug)]
pub(super) struct TrustedPeers {
    cluster: String,
    peers: ArcSwap<BTreeMap<NodeId, PeerInfo>>,
    /// The names of nodes that were removed from the cluster.
    removed: ArcSwap<BTreeSet<String>>,
    /// The hashes of the public keys that are revoked.
    revoked: watch::Sender<BTreeSet<String>>,
    /// The cluster version, which all peers must support.
    cluster_version: AtomicU16,
    /// Whether nodes that the topology lacks may greet. A doctor hears no greetings.
    hears_unlisted: bool,
}

impl TrustedPeers {
    pub(super) fn new(cluster: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            peers: ArcSwap::default(),
            removed: ArcSwap::default(),
            revoked: watch::Sender::default(),
            cluster_version: AtomicU16::new(CLUSTER_VERSION_MIN),
            hears_unlisted: false,
        }
    }

    /// For a node, which lets unlisted nodes greet.
    pub(super) fn of_node(cluster: &str) -> Self {
        Self {
            hears_unlisted: true,
            ..Self::new(cluster)
        }
    }

    pub(super) fn set_version(&self, cluster_version: u16) {
        self.cluster_version
            .store(cluster_version, Ordering::Relaxed);
    }

    /// Checks that a peer supports the cluster version.
    pub(super) fn check_version(
        &self,
        node: NodeId,
        connection: &Connection,
    ) -> Result<(), VersionError> {
        let cluster_version = self.cluster_version.load(Ordering::Relaxed);
        let known = common_version(connection);
        if known >= cluster_version {
            return Ok(());
        }
        Err(VersionError {
            node: self.name_of(node),
            known,
            cluster_version,
        })
    }

    pub(super) fn set_removed(&self, names: BTreeSet<String>) {
        self.removed.store(Arc::new(names));
    }

    pub(super) fn set_revoked(&self, key_hashes: BTreeSet<String>) {
        self.revoked.send_replace(key_hashes);
    }

    /// Waits until the certificate of a connection's peer is revoked.
    pub(super) async fn revocation_of(&self, connection: &Connection) -> CertificateError {
        let certificate = certificate(connection).ok();
        let peer = certificate.and_then(|it| PeerName::of(&it).zip(key_hash(&it)));
        let Some((name, hash)) = peer else {
            return CertificateError::Unnamed;
        };

        // The sender lives as long as `self`.
        let mut revoked = self.revoked.subscribe();
        _ = revoked.wait_for(|hashes| hashes.contains(&hash)).await;
        CertificateError::Revoked { name }
    }

    pub(super) fn set(&self, peers: BTreeMap<NodeId, PeerInfo>) {
        self.peers.store(Arc::new(peers));
    }

    pub(super) fn peers(&self) -> Arc<BTreeMap<NodeId, PeerInfo>> {
        self.peers.load_full()
    }

    /// Finds the node that a certificate names. Does not check the chain.
    pub(super) fn identify(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Result<NodeId, CertificateError> {
        let name = PeerName::of(certificate).ok_or(CertificateError::Unnamed)?;
        if name.cluster != self.cluster {
            return Err(CertificateError::Cluster {
                name,
                cluster: self.cluster.clone(),
            });
        }
        let hash = key_hash(certificate).ok_or(CertificateError::Unnamed)?;
        if self.revoked.borrow().contains(&hash) {
            return Err(CertificateError::Revoked { name });
        }

        let node = NodeId::of(&name.node);
        match self.peers.load().get(&node) {
            Some(peer) if peer.name == name.node => {
                if peer.region == name.region {
                    Ok(node)
                } else {
                    let region = peer.region.clone();
                    Err(CertificateError::Region { name, region })
                }
            }
            Some(_) | None if self.removed.load().contains(&name.node) => {
                Err(CertificateError::Removed { name })
            }
            Some(_) | None => Err(CertificateError::Unknown { name }),
        }
    }

    fn expect_node(
        &self,
        certificate: &CertificateDer<'_>,
        expected: NodeId,
    ) -> Result<(), CertificateError> {
        let found = match self.identify(certificate) {
            // Such a node is dialed only to greet it.
            Err(CertificateError::Removed { name }) => NodeId::of(&name.node),
            identified => identified?,
        };
        if found == expected {
            return Ok(());
        }
        let name = PeerName::of(certificate).ok_or(CertificateError::Unnamed)?;
        let expected = self.name_of(expected);
        Err(CertificateError::OtherNode { name, expected })
    }

    fn name_of(&self, node: NodeId) -> String {
        let name = self.peers.load().get(&node).map(|peer| peer.name.clone());
        name.unwrap_or_default()
    }
}

/// Creates TLS configurations from the identity of this node.
pub(super) struct Tls {
    /// The highest cluster version that this node knows.
    cluster_version: u16,
    trusted: Arc<TrustedPeers>,
    provider: Arc<CryptoProvider>,
    current: ArcSwap<Credentials>,
}

/// An identity, and the TLS configuration that is derived from it.
struct Credentials {
    identity: Identity,
    roots: Arc<RootCertStore>,
    server: Arc<QuicServerConfig>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    pub(super) fn new(
        identity: Identity,
        trusted: Arc<TrustedPeers>,
        cluster_version: u16,
    ) -> Result<Self, rustls::Error> {
        Self::with_provider(crypto_provider(), identity, trusted, cluster_version)
    }

    /// Tests pass the algorithms of other releases.
    pub(super) fn with_provider(
        provider: CryptoProvider,
        identity: Identity,
        trusted: Arc<TrustedPeers>,
        cluster_version: u16,
    ) -> Result<Self, rustls::Error> {
        let provider = Arc::new(provider);
        let credentials = Credentials::new(identity, &provider, &trusted, cluster_version)?;
        Ok(Self {
            cluster_version,
            trusted,
            provider,
            current: ArcSwap::from_pointee(credentials),
        })
    }

    /// Uses another certificate or CA for all new connections.
    pub(super) fn replace(&self, identity: Identity) -> Result<(), rustls::Error> {
        let credentials = Credentials::new(
            identity,
            &self.provider,
            &self.trusted,
            self.cluster_version,
        )?;
        self.current.store(Arc::new(credentials));
        Ok(())
    }

    /// When the certificates in use expire.
    pub(super) fn expiries(&self) -> Expiries {
        self.current.load().identity.expiries()
    }

    /// The hash of the public key in use.
    pub(super) fn key_hash(&self) -> Option<String> {
        key_hash(self.current.load().identity.chain.first()?)
    }

    /// The configuration for incoming connections.
    pub(super) fn server(&self) -> Arc<QuicServerConfig> {
        Arc::clone(&self.current.load().server)
    }

    /// The configuration for a connection to one node.
    pub(super) fn client(&self, node: NodeId) -> Result<Arc<QuicClientConfig>, rustls::Error> {
        self.client_of(node, protocols(self.cluster_version))
    }

    /// The configuration for a doctor's probe of one node.
    pub(super) fn probe_client(
        &self,
        node: NodeId,
    ) -> Result<Arc<QuicClientConfig>, rustls::Error> {
        self.client_of(node, vec![PROBE_PROTOCOL.into()])
    }

    fn client_of(
        &self,
        node: NodeId,
        protocols: Vec<Vec<u8>>,
    ) -> Result<Arc<QuicClientConfig>, rustls::Error> {
        let current = self.current.load();
        let verifier = Arc::new(DialVerifier {
            roots: Arc::clone(&current.roots),
            algorithms: self.provider.signature_verification_algorithms,
            trusted: Arc::clone(&self.trusted),
            node,
        });
        let mut config = rustls::ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(
                current.identity.chain.clone(),
                current.identity.key.clone_key(),
            )?;
        config.alpn_protocols = protocols;
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        let config = QuicClientConfig::try_from(config)
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(Arc::new(config))
    }
}

impl Credentials {
    fn new(
        identity: Identity,
        provider: &Arc<CryptoProvider>,
        trusted: &Arc<TrustedPeers>,
        cluster_version: u16,
    ) -> Result<Self, rustls::Error> {
        let roots = identity.roots()?;
        let chain =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider))
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        let verifier = AcceptVerifier {
            chain,
            own_name: identity.name().clone(),
            trusted: Arc::clone(trusted),
        };
        let mut config = rustls::ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_single_cert(identity.chain.clone(), identity.key.clone_key())?;
        config.alpn_protocols = protocols(cluster_version);
        config.alpn_protocols.push(PROBE_PROTOCOL.into());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        let server = QuicServerConfig::try_from(config)
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(Self {
            identity,
            roots,
            server: Arc::new(server),
        })
    }
}

fn name_error(error: CertificateError) -> rustls::Error {
    // Only this kind of error keeps its message in the logs of both sides.
    rustls::Error::Other(OtherError(Arc::new(error)))
}

fn chain_error(error: &rustls::Error) -> rustls::Error {
    name_error(CertificateError::Chain {
        why: error.to_string(),
    })
}

/// Verifies the peer of an incoming connection.
#[derive(Debug)]
struct AcceptVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    own_name: PeerName,
    trusted: Arc<TrustedPeers>,
}

impl ClientCertVerifier for AcceptVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .chain
            .verify_client_cert(end_entity, intermediates, now)
            .map_err(|error| chain_error(&error))?;
        match self.trusted.identify(end_entity) {
            // A removed node is told of its removal after the handshake.
            Ok(_) | Err(CertificateError::Removed { .. }) => Ok(verified),
            // This node's doctor. Anybody else with this name is refused after the handshake.
            Err(CertificateError::Unknown { name }) if name == self.own_name => Ok(verified),
            // It may know more than this node's file does. It is refused after its greeting.
            Err(CertificateError::Unknown { .. }) if self.trusted.hears_unlisted => Ok(verified),
            Err(error) => Err(name_error(error)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Verifies the peer of an outgoing connection by its node name. The host name is ignored.
#[derive(Debug)]
struct DialVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    trusted: Arc<TrustedPeers>,
    node: NodeId,
}

impl ServerCertVerifier for DialVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )
        .map_err(|error| chain_error(&error))?;
        self.trusted
            .expect_node(end_entity, self.node)
            .map_err(name_error)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
