//! TLS identities: a key and certificate that can be renewed in place.

use super::crypto::provider;
use super::verifier::TrustPolicy;
use super::{SERVER_NAME, Subject};
use crate::error::TransportError;
use rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier as _,
};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    ClientHello, ResolvesServerCert, ServerSessionMemoryCache, StoresServerSessions,
    WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use std::sync::{Arc, PoisonError, RwLock};

/// Resumable TLS sessions that a server remembers. This is the default of rustls.
const MAX_SESSIONS: usize = 256;

/// A process's certificate and trusted CAs. A renewal replaces both for new client and server connections.
#[derive(Debug)]
pub struct Identity {
    /// Subject of the CA, which a rotation does not change.
    ca_names: Vec<DistinguishedName>,
    current: RwLock<Arc<Credentials>>,
}

#[derive(Debug)]
struct Credentials {
    key: Arc<CertifiedKey>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
    /// A resumed session skips certificate checks, so it must not outlive the CAs that verified it.
    sessions: Arc<ServerSessionMemoryCache>,
}

impl Credentials {
    fn parse(
        ca_pem: &str,
        certificate_pem: &str,
        key_pem: &str,
    ) -> Result<Arc<Self>, TransportError> {
        // The chain includes the CAs, so that a joining machine can check a fingerprint.
        let certificate = Certificate {
            chain: format!("{certificate_pem}\n{ca_pem}"),
            key: key_pem.to_owned(),
        };
        let roots = Arc::new(parse_roots(ca_pem)?);
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider());
        let malformed = |error: rustls::server::VerifierBuilderError| {
            TransportError::Malformed(error.to_string())
        };
        Ok(Arc::new(Self {
            key: certificate.parse()?,
            servers: servers.build().map_err(malformed)?,
            clients: clients.build().map_err(malformed)?,
            sessions: ServerSessionMemoryCache::new(MAX_SESSIONS),
        }))
    }
}

impl Identity {
    /// Loads an identity from PEM. Fails if an input is malformed or the key does not match the certificate.
    pub fn new(
        ca_pem: &str,
        certificate_pem: &str,
        key_pem: &str,
    ) -> Result<Arc<Self>, TransportError> {
        let current = Credentials::parse(ca_pem, certificate_pem, key_pem)?;
        Ok(Arc::new(Self {
            ca_names: current.clients.root_hint_subjects().to_vec(),
            current: RwLock::new(current),
        }))
    }

    /// Replaces the trusted CAs, the certificate and the key. Fails like [`Self::new`].
    pub fn renew(
        &self,
        ca_pem: &str,
        certificate_pem: &str,
        key_pem: &str,
    ) -> Result<(), TransportError> {
        let renewed = Credentials::parse(ca_pem, certificate_pem, key_pem)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = renewed;
        Ok(())
    }

    /// Returns when the current certificate expires, in Unix seconds.
    pub fn expiry_seconds(&self) -> Option<f64> {
        super::expiry::not_after(self.certified_key().end_entity_cert().ok()?)
    }

    pub fn subject(&self) -> Option<Subject> {
        Subject::from_certificate(self.certified_key().end_entity_cert().ok()?)
    }

    fn certified_key(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.current().key)
    }

    fn current(&self) -> Arc<Credentials> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns a server configuration with optional client authentication. If `public` is set, it is presented to
    /// clients that do not request [`SERVER_NAME`], such as browsers. Fails if the CA or `public` is invalid.
    pub fn server_config(
        self: &Arc<Self>,
        public: Option<&Certificate>,
    ) -> Result<ServerConfig, TransportError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(self) as Arc<dyn ClientCertVerifier>)
            .with_cert_resolver(Arc::new(CertResolver {
                identity: Arc::clone(self),
                public: public.map(Certificate::parse).transpose()?,
            }));
        config.session_storage = Arc::clone(self) as Arc<dyn StoresServerSessions>;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }
}

impl TrustPolicy for Arc<Identity> {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = &self.current().servers;
        servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }
}

impl ClientCertVerifier for Identity {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_names
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let clients = &self.current().clients;
        clients.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let clients = &self.current().clients;
        clients.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let clients = &self.current().clients;
        clients.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().clients.supported_verify_schemes()
    }
}

impl StoresServerSessions for Identity {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.current().sessions.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.current().sessions.get(key)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.current().sessions.take(key)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

/// Selects the server certificate by SNI.
#[derive(Debug)]
struct CertResolver {
    identity: Arc<Identity>,
    public: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // Serve the public certificate except to platform clients, which request `SERVER_NAME` and trust only the
        // cluster's CA.
        match &self.public {
            Some(public) if hello.server_name() != Some(SERVER_NAME) => Some(Arc::clone(public)),
            _ => Some(self.identity.certified_key()),
        }
    }
}

/// A certificate and key from an external CA that clients already trust.
#[derive(Clone)]
pub struct Certificate {
    /// Certificate chain in PEM, leaf first.
    pub chain: String,
    /// Private key in PEM.
    pub key: String,
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Certificate")
            .finish_non_exhaustive()
    }
}

impl Certificate {
    pub(crate) fn parse(&self) -> Result<Arc<CertifiedKey>, TransportError> {
        let chain = parse_certificates(&self.chain)?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|error| {
            TransportError::Malformed(format!("invalid PEM private key: {error}"))
        })?;
        Ok(Arc::new(CertifiedKey::from_der(chain, key, &provider())?))
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified_key())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Returns a server configuration without client authentication. Fails if the chain or key is invalid or mismatched.
pub fn public_server_config(certificate: &Certificate) -> Result<ServerConfig, TransportError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certificate.parse()?)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Parses one or more certificates.
fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TransportError> {
    let reason = match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()
    {
        Ok(chain) if chain.is_empty() => "the file contains no certificates".to_owned(),
        Ok(chain) => return Ok(chain),
        Err(error) => error.to_string(),
    };
    Err(TransportError::Malformed(format!(
        "invalid PEM certificate: {reason}"
    )))
}

pub(crate) fn parse_roots(pem: &str) -> Result<RootCertStore, TransportError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates(pem)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}
