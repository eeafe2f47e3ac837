//! TLS to model replicas on other machines. The node terminates the connection, and SNI selects the replica.

use super::crypto::provider;
use super::verifier::{PolicyVerifier, TrustPolicy};
use super::{Identity, Party, Subject};
use crate::error::TransportError;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::ServerCertVerified;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, Error};
use std::sync::Arc;

const DOMAIN: &str = ".replica.platform.internal";
/// Wildcard DNS name for replicas. All node certificates have it, so only their subject URI tells nodes apart.
pub(crate) const REPLICA_WILDCARD: &str = "*.replica.platform.internal";

/// Returns the SNI name for a replica such as `run-17-1-0`. Fails if the result is not a valid DNS name.
pub fn replica_name(replica: &str) -> Result<ServerName<'static>, TransportError> {
    ServerName::try_from(format!("{replica}{DOMAIN}"))
        .map_err(|_| TransportError::Malformed(format!("invalid replica name {replica:?}")))
}

pub fn replica_from_sni(name: &str) -> Option<&str> {
    name.strip_suffix(DOMAIN)
}

/// Returns a client configuration that trusts only the agent of `node`. Fails if the CA certificate is invalid.
pub fn replica_config(
    identity: &Arc<Identity>,
    node: &str,
) -> Result<ClientConfig, TransportError> {
    let verifier = PinnedNode {
        identity: Arc::clone(identity),
        party: Party::Agent(node.to_owned()),
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PolicyVerifier(verifier)))
        .with_client_cert_resolver(Arc::clone(identity) as Arc<dyn ResolvesClientCert>);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Verifies the certificate chain as usual, and also requires the certificate to belong to a specific node.
#[derive(Debug)]
struct PinnedNode {
    identity: Arc<Identity>,
    party: Party,
}

impl TrustPolicy for PinnedNode {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.identity
                .verify(end_entity, intermediates, server_name, ocsp_response, now)?;
        match Subject::from_certificate(end_entity) {
            Some(subject) if subject.party == self.party => Ok(verified),
            _ => Err(Error::General(
                "the server certificate belongs to a different node".to_owned(),
            )),
        }
    }
}
