//! TLS for the clients of a node.

use std::fmt;
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certs::admin_of;
use super::identity::{Identity, expiry, verify};

/// Accepts TLS connections of clients. They may have a certificate of the cluster's CA.
pub struct HttpTls {
    cluster: String,
    current: ArcSwap<Credentials>,
}

/// The TLS configuration that is derived from the current identity.
struct Credentials {
    config: Arc<ServerConfig>,
    clients: Arc<dyn ClientCertVerifier>,
}

/// The certificate of an administrator. TLS checks it only when a session begins, and sessions can be resumed.
#[derive(Clone)]
pub struct AdminCertificate {
    name: String,
    chain: Vec<CertificateDer<'static>>,
    expires: u64,
    /// The configuration under which the certificate was verified.
    verified_with: Arc<Credentials>,
    tls: Arc<HttpTls>,
}

/// Why the certificate of an administrator is no longer accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdminError {
    /// The certificate was not renewed in time.
    #[error("your certificate has expired: ask for a new one, from `sterna cert client`")]
    Expired,
    /// The cluster has another CA now.
    #[error(
        "the CA of your certificate was replaced: ask for a new one, from `sterna cert client`"
    )]
    OtherCa,
}

impl fmt::Debug for AdminCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AdminCertificate").field(&self.name).finish()
    }
}

impl AdminCertificate {
    /// The name of the administrator.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Checks whether the certificate is still valid at `now_s`, in seconds since 1970.
    ///
    /// # Errors
    /// It has expired, or its CA is no longer accepted.
    pub fn check(&self, now_s: u64) -> Result<(), AdminError> {
        if self.expires <= now_s {
            return Err(AdminError::Expired);
        }
        let current = self.tls.current.load();
        if !Arc::ptr_eq(&current, &self.verified_with)
            && verify(&*current.clients, &self.chain, now_s).is_err()
        {
            return Err(AdminError::OtherCa);
        }
        Ok(())
    }
}

impl fmt::Debug for HttpTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpTls").finish_non_exhaustive()
    }
}

impl HttpTls {
    /// Uses the certificate for HTTP, or else that of the node.
    ///
    /// # Errors
    /// The certificate or key cannot be used.
    pub fn new(identity: &Identity) -> Result<Self, rustls::Error> {
        Ok(Self {
            cluster: identity.name().cluster.clone(),
            current: ArcSwap::from_pointee(Credentials::new(identity)?),
        })
    }

    /// Uses the certificates of `next` for all new connections.
    pub fn replace(&self, next: Self) {
        self.current.store(next.current.into_inner());
    }

    /// Completes the handshake. Also returns the client's certificate, if it is that of an administrator.
    ///
    /// # Errors
    /// The client does not speak TLS, or its certificate is invalid.
    pub async fn accept(
        self: &Arc<Self>,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, Option<Box<AdminCertificate>>)> {
        let current = self.current.load_full();
        let acceptor = TlsAcceptor::from(Arc::clone(&current.config));
        let stream = acceptor.accept(stream).await?;
        let (_, connection) = stream.get_ref();
        let chain = connection.peer_certificates().unwrap_or_default();
        let admin = chain.first().and_then(|leaf| {
            Some(Box::new(AdminCertificate {
                name: admin_of(leaf, &self.cluster)?,
                chain: chain
                    .iter()
                    .cloned()
                    .map(CertificateDer::into_owned)
                    .collect(),
                expires: expiry(leaf)?,
                verified_with: current,
                tls: Arc::clone(self),
            }))
        });
        Ok((stream, admin))
    }
}

impl Credentials {
    fn new(identity: &Identity) -> Result<Self, rustls::Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(identity.roots()?, Arc::clone(&provider))
                .allow_unauthenticated()
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        let node = (&identity.chain, &identity.key);
        let (chain, key) = identity
            .http
            .as_ref()
            .map_or(node, |(chain, key)| (chain, key));
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(&clients))
            .with_single_cert(chain.clone(), key.clone_key())?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            config: Arc::new(config),
            clients,
        })
    }
}
