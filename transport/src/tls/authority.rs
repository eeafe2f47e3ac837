//! The cluster's own certificate authority.

use super::replica::REPLICA_WILDCARD;
use super::{Certificate, Party, SERVER_NAME, Subject, fingerprint};
use crate::error::TransportError;
use platform_proto::http::{CaKeys, PreviousCa};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;

/// Validity period of an issued certificate. Certificates are renewed halfway through it.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
/// Validity period of the CA. It is long, because only an operator can rotate the CA.
const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// The cluster's CA. Anyone with its key can impersonate any coordinator, agent or gateway.
pub struct CertificateAuthority {
    keys: CaKeys,
    certificate_der: Vec<u8>,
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
        let certificate = ca_parameters(now).self_signed(&key)?;
        Self::from_pem(&certificate.pem(), &key.serialize_pem())
    }

    /// Loads a CA from its PEM certificate and key. Fails if either is malformed.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, TransportError> {
        Self::from_keys(CaKeys {
            generation: 0,
            certificate: certificate_pem.to_owned(),
            key: key_pem.to_owned(),
            previous: None,
        })
    }

    /// Loads a CA. Fails if its key is malformed or does not match its certificate.
    pub fn from_keys(keys: CaKeys) -> Result<Self, TransportError> {
        let pair = Certificate {
            chain: keys.certificate.clone(),
            key: keys.key.clone(),
        };
        Ok(Self {
            certificate_der: pair.parse()?.end_entity_cert()?.to_vec(),
            issuer: Issuer::from_ca_cert_pem(&keys.certificate, KeyPair::from_pem(&keys.key)?)?,
            keys,
        })
    }

    /// Generates the next CA, and cross-signs it so that whoever trusts only this CA accepts its certificates.
    ///
    /// Both have the same subject. That makes the cross-signed certificate self-issued, which exempts it from this CA's
    /// path length limit of 0 (RFC 5280, section 4.2.1.9).
    pub fn begin_rotation(&self, now: SystemTime) -> Result<CaKeys, TransportError> {
        let (key, generation) = (KeyPair::generate()?, self.keys.generation + 1);
        let mut cross_signed = ca_parameters(now);
        cross_signed.use_authority_key_identifier_extension = true;
        // The default serial number depends only on the key, so it would repeat that of the self-signed certificate.
        cross_signed.serial_number = Some(generation.into());
        Ok(CaKeys {
            generation,
            certificate: ca_parameters(now).self_signed(&key)?.pem(),
            key: key.serialize_pem(),
            previous: Some(PreviousCa {
                certificate: self.keys.certificate.clone(),
                cross_signed: cross_signed.signed_by(&key, &self.issuer)?.pem(),
            }),
        })
    }

    /// Returns this CA without any trust in its predecessor.
    pub fn finish_rotation(&self) -> CaKeys {
        CaKeys {
            generation: self.keys.generation + 1,
            previous: None,
            ..self.keys.clone()
        }
    }

    pub fn is_rotating(&self) -> bool {
        self.keys.previous.is_some()
    }

    pub fn keys(&self) -> &CaKeys {
        &self.keys
    }

    /// Returns the certificates that machines must trust: this CA's and, during a rotation, its predecessor's.
    pub fn trust_bundle(&self) -> String {
        let previous = self.keys.previous.as_ref();
        self.keys.certificate.clone() + previous.map_or("", |previous| &previous.certificate)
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
        // OpenSSL needs the key identifier to tell apart CAs with the same subject.
        parameters.use_authority_key_identifier_extension = true;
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
        let previous = self.keys.previous.as_ref();
        let chain = previous.map_or("", |previous| &previous.cross_signed);
        Ok(request.signed_by(&self.issuer)?.pem() + chain)
    }

    pub fn certificate_pem(&self) -> &str {
        &self.keys.certificate
    }

    /// Returns the CA's private key in PEM. Only coordinators may have it.
    pub fn key_pem(&self) -> &str {
        &self.keys.key
    }

    /// Returns the fingerprint that identifies the CA to users and in join tokens.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.certificate_der)
    }
}

fn ca_parameters(now: SystemTime) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name("platform cluster authority");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters.not_before = OffsetDateTime::from(now - MAX_CLOCK_SKEW);
    parameters.not_after = OffsetDateTime::from(now + CA_LIFETIME);
    parameters
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}
