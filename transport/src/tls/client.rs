//! TLS settings of clients: which servers they trust, and which certificate they present.

use super::crypto::provider;
use super::verifier::{PolicyVerifier, TrustPolicy};
use super::{Identity, fingerprint, identity};
use crate::error::TransportError;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier as _};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, Error, RootCertStore};
use std::sync::Arc;

/// For a party with a certificate.
///
/// # Errors
///
/// The authority is no certificate authority.
pub fn client_config(identity: &Arc<Identity>) -> Result<ClientConfig, TransportError> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(identity.roots()?)
        .with_client_cert_resolver(Arc::clone(identity) as Arc<dyn ResolvesClientCert>))
}

/// For whoever comes with a token and knows the authority's certificate; with none, only `http://`
/// can be reached.
///
/// # Errors
///
/// The PEM is no certificate authority.
pub fn anonymous_client_config(ca_pem: Option<&str>) -> Result<ClientConfig, TransportError> {
    let mut roots = RootCertStore::empty();
    if let Some(pem) = ca_pem {
        roots.add(identity::parse_certificate(pem)?)?;
    }
    config_with_roots(roots)
}

/// For servers outside the cluster: trusts the machine's certificate authorities, or those of `SSL_CERT_FILE`.
pub fn external_client_config() -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    config_with_roots(roots).expect("ring supports the default versions of TLS")
}

fn config_with_roots(roots: RootCertStore) -> Result<ClientConfig, TransportError> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// For a newcomer who knows the authority by its fingerprint alone: the server must show a chain to it.
///
/// # Errors
///
/// None but those of TLS itself.
pub fn pinned_client_config(ca_fingerprint: &str) -> Result<ClientConfig, TransportError> {
    let verifier = PinnedCa {
        fingerprint: ca_fingerprint.to_lowercase(),
    };
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PolicyVerifier(verifier)))
        .with_no_client_auth())
}

/// Trusts the authority of this fingerprint, which the server sends along.
#[derive(Debug)]
struct PinnedCa {
    fingerprint: String,
}

impl TrustPolicy for PinnedCa {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let ca = intermediates
            .iter()
            .find(|certificate| fingerprint(certificate) == self.fingerprint)
            .ok_or_else(|| {
                Error::General(
                    "the server belongs to another cluster: its CA fingerprint does not match"
                        .to_owned(),
                )
            })?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }
}
