//! TLS identities: a key and certificate that can be renewed in place.

use super::crypto::provider;
use super::{SERVER_NAME, Subject};
use crate::error::TransportError;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig, SignatureScheme};
use std::sync::{Arc, PoisonError, RwLock};

/// A process's certificate and trusted CA. After a renewal, new client and server connections use the new certificate.
#[derive(Debug)]
pub struct Identity {
    ca: CertificateDer<'static>,
    current: RwLock<Arc<CertifiedKey>>,
}

impl Identity {
    /// Loads an identity from PEM. Fails if an input is malformed or the key does not match the certificate.
    pub fn new(
        ca_pem: &str,
        certificate_pem: &str,
        key_pem: &str,
    ) -> Result<Arc<Self>, TransportError> {
        let ca = parse_certificate(ca_pem)?;
        let current = certified_key(&ca, certificate_pem, key_pem)?;
        Ok(Arc::new(Self {
            ca,
            current: RwLock::new(current),
        }))
    }

    /// Replaces the certificate and key. Fails if they do not match.
    pub fn renew(&self, certificate_pem: &str, key_pem: &str) -> Result<(), TransportError> {
        let renewed = certified_key(&self.ca, certificate_pem, key_pem)?;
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
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns a server configuration with optional client authentication. If `public` is set, it is presented to
    /// clients that do not request [`SERVER_NAME`], such as browsers. Fails if the CA or `public` is invalid.
    pub fn server_config(
        self: &Arc<Self>,
        public: Option<&Certificate>,
    ) -> Result<ServerConfig, TransportError> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()?), provider())
                .allow_unauthenticated()
                .build()
                .map_err(|error| TransportError::Malformed(error.to_string()))?;
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(CertResolver {
                identity: Arc::clone(self),
                public: public.map(Certificate::parse).transpose()?,
            }));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    pub(crate) fn roots(&self) -> Result<RootCertStore, TransportError> {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.clone())?;
        Ok(roots)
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
    fn parse(&self) -> Result<Arc<CertifiedKey>, TransportError> {
        let chain = CertificateDer::pem_slice_iter(self.chain.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>().map_err(|error| {
            TransportError::Malformed(format!("invalid PEM certificate: {error}"))
        })?;
        if chain.is_empty() {
            let reason = "invalid PEM certificate: the file contains no certificates";
            return Err(TransportError::Malformed(reason.to_owned()));
        }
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

pub(crate) fn parse_certificate(pem: &str) -> Result<CertificateDer<'static>, TransportError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| TransportError::Malformed(format!("invalid PEM certificate: {error}")))
}

/// Pairs a key with its certificate chain, which includes the CA so that a joining machine can check its fingerprint.
fn certified_key(
    ca: &CertificateDer<'static>,
    certificate_pem: &str,
    key_pem: &str,
) -> Result<Arc<CertifiedKey>, TransportError> {
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|error| TransportError::Malformed(format!("invalid PEM private key: {error}")))?;
    let chain = vec![parse_certificate(certificate_pem)?, ca.clone()];
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &provider())?))
}
