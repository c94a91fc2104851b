//! TLS for the clients of a node.

use std::fmt;
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DistinguishedName, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certs::admin_of;
use super::identity::{
    Identity, crypto_provider, expiry, key_hash, names_an_address, names_host, verify,
};

/// Accepts TLS connections of clients. They may have a certificate of the cluster's CA.
pub struct HttpTls {
    cluster: String,
    current: ArcSwap<Credentials>,
}

/// The TLS configuration that is derived from the current identity.
struct Credentials {
    /// For [`Sni::Reliable`].
    reliable: Arc<ServerConfig>,
    /// For [`Sni::Optional`].
    optional: Arc<ServerConfig>,
    clients: Arc<dyn ClientCertVerifier>,
}

/// Whether the clients of a protocol send the name of the server that they connect to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sni {
    /// They do, so a client that sends none has connected to an IP address.
    Reliable,
    /// Many send it only if they are told to.
    Optional,
}

/// Chooses between the node's own certificate and the public one in `http.pem`.
#[derive(Debug)]
struct Resolver {
    own: Arc<CertifiedKey>,
    public: Option<Arc<CertifiedKey>>,
    /// The subjects of the cluster's CAs.
    cas: Vec<DistinguishedName>,
    sni: Sni,
}

/// The certificate of an administrator. TLS checks it only when a session begins, and sessions can be resumed.
#[derive(Clone)]
pub struct AdminCertificate {
    name: String,
    key_hash: String,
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

    /// The hash by which its public key is revoked.
    pub fn key_hash(&self) -> &str {
        &self.key_hash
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
    /// Shows each client the node's own certificate or the public one, whichever it can verify.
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
        sni: Sni,
    ) -> io::Result<(TlsStream<TcpStream>, Option<Box<AdminCertificate>>)> {
        let current = self.current.load_full();
        let acceptor = TlsAcceptor::from(Arc::clone(match sni {
            Sni::Reliable => &current.reliable,
            Sni::Optional => &current.optional,
        }));
        let stream = acceptor.accept(stream).await?;
        let (_, connection) = stream.get_ref();
        let chain = connection.peer_certificates().unwrap_or_default();
        let admin = chain.first().and_then(|leaf| {
            Some(Box::new(AdminCertificate {
                name: admin_of(leaf, &self.cluster)?,
                key_hash: key_hash(leaf)?,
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
        let provider = Arc::new(crypto_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(identity.roots()?, Arc::clone(&provider))
                .allow_unauthenticated()
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        let certified = |chain: &[CertificateDer<'static>], key| {
            CertifiedKey::from_der(chain.to_vec(), key, &provider).map(Arc::new)
        };
        let own = certified(&identity.chain, identity.key.clone_key())?;
        let public = identity.http.as_ref();
        let public = public
            .map(|(chain, key)| certified(chain, key.clone_key()))
            .transpose()?;
        let builder = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(&clients));
        let [reliable, optional] = [Sni::Reliable, Sni::Optional].map(|sni| {
            let mut config = builder.clone().with_cert_resolver(Arc::new(Resolver {
                own: Arc::clone(&own),
                public: public.clone(),
                cas: clients.root_hint_subjects().to_vec(),
                sni,
            }));
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            Arc::new(config)
        });
        Ok(Self {
            reliable,
            optional,
            clients,
        })
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let public = self
            .public
            .as_ref()
            .filter(|public| !self.needs_own(&hello, public));
        Some(Arc::clone(public.unwrap_or(&self.own)))
    }
}

impl Resolver {
    /// Whether a client would refuse the public certificate, and may accept the node's own.
    fn needs_own(&self, hello: &ClientHello<'_>, public: &CertifiedKey) -> bool {
        let name = hello.server_name();
        let fits = |key: &CertifiedKey| match name {
            Some(name) => names_host(&key.cert, name),
            None => names_an_address(&key.cert),
        };
        let mut trusted = hello.certificate_authorities().into_iter().flatten();
        let trusts_own = trusted.any(|ca| self.cas.iter().any(|own| own.as_ref() == ca.as_ref()));
        let is_host_known = name.is_some() || self.sni == Sni::Reliable;
        fits(&self.own) && (trusts_own || is_host_known && !fits(public))
    }
}
