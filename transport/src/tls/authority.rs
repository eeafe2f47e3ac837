//! The cluster's own certificate authority.

use super::replica::REPLICA_WILDCARD;
use super::{Party, SERVER_NAME, Subject, fingerprint};
use crate::error::TransportError;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;

/// Validity period of an issued certificate. Certificates are renewed halfway through it.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
/// Validity period of the CA. It must outlast the machines, because replacing the CA forces them all to rejoin.
const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// The cluster's CA. Anyone with its key can impersonate any coordinator, agent or gateway.
pub struct CertificateAuthority {
    certificate_pem: String,
    certificate_der: Vec<u8>,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A private key and its certificate signing request (CSR).
pub struct SigningRequest {
    /// Private key in PKCS #8 PEM. It never leaves the machine.
    pub key_pem: String,
    /// CSR in PKCS #10 PEM.
    pub request_pem: String,
}

impl SigningRequest {
    /// Generates a key and its CSR. Fails if the OS cannot provide random numbers.
    pub fn new() -> Result<Self, TransportError> {
        let key = KeyPair::generate()?;
        let request = CertificateParams::default().serialize_request(&key)?;
        Ok(Self {
            key_pem: key.serialize_pem(),
            request_pem: request.pem()?,
        })
    }
}

impl CertificateAuthority {
    /// Generates a self-signed CA. Fails if the OS cannot provide random numbers.
    pub fn new(now: SystemTime) -> Result<Self, TransportError> {
        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = common_name("platform cluster authority");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters.not_before = OffsetDateTime::from(now - MAX_CLOCK_SKEW);
        parameters.not_after = OffsetDateTime::from(now + CA_LIFETIME);
        let certificate = parameters.self_signed(&key)?;
        Self::from_pem(&certificate.pem(), &key.serialize_pem())
    }

    /// Loads a CA from its PEM certificate and key. Fails if either is malformed.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, TransportError> {
        let key = KeyPair::from_pem(key_pem)?;
        Ok(Self {
            certificate_pem: certificate_pem.to_owned(),
            certificate_der: super::identity::parse_certificate(certificate_pem)?.to_vec(),
            key_pem: key_pem.to_owned(),
            issuer: Issuer::from_ca_cert_pem(certificate_pem, key)?,
        })
    }

    /// Issues a certificate for `subject`. Coordinator certificates are also valid for `hosts`, and agent certificates
    /// for the DNS names of model replicas. Fails if the CSR is malformed or its signature is invalid.
    pub fn issue(
        &self,
        request_pem: &str,
        subject: &Subject,
        hosts: &[String],
        now: SystemTime,
    ) -> Result<String, TransportError> {
        let mut request = CertificateSigningRequestParams::from_pem(request_pem)?;
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = common_name("platform");
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        parameters.not_before = OffsetDateTime::from(now - MAX_CLOCK_SKEW);
        parameters.not_after = OffsetDateTime::from(now + CERTIFICATE_LIFETIME);
        let uri = SanType::URI(subject.to_string().try_into()?);
        parameters.subject_alt_names = vec![uri];
        let server_names: Vec<&str> = match subject.party {
            Party::Coordinator(_) => {
                let hosts = hosts.iter().map(String::as_str);
                std::iter::once(SERVER_NAME).chain(hosts).collect()
            }
            Party::Agent(_) => vec![REPLICA_WILDCARD],
            Party::Gateway(_) => Vec::new(),
        };
        if !server_names.is_empty() {
            parameters
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        for host in server_names {
            let name = match host.trim_matches(['[', ']']).parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.to_owned().try_into()?),
            };
            parameters.subject_alt_names.push(name);
        }
        // Trust only the CSR's public key, and replace all other parameters.
        request.params = parameters;
        Ok(request.signed_by(&self.issuer)?.pem())
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the CA's private key in PEM. Only coordinators may have it.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Returns the fingerprint that identifies the CA to users and in join tokens.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.certificate_der)
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}
