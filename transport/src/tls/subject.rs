//! Certificate subjects, encoded as a URI in the subject alternative name.

use std::fmt;
use std::str::FromStr;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

const SCHEME: &str = "platform://";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Party {
    /// A coordinator, identified by its id.
    Coordinator(u64),
    /// An agent, identified by its node name.
    Agent(String),
    /// A gateway, identified by its token's user.
    Gateway(String),
}

/// The coordinator, agent or gateway that a certificate names, and the credential by which it can be revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub party: Party,
    pub credential: String,
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let credential = &self.credential;
        match &self.party {
            Party::Coordinator(id) => write!(formatter, "{SCHEME}coordinator/{id}/{credential}"),
            Party::Agent(node) => write!(formatter, "{SCHEME}agent/{node}/{credential}"),
            Party::Gateway(user) => write!(formatter, "{SCHEME}gateway/{user}/{credential}"),
        }
    }
}

impl FromStr for Subject {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.strip_prefix(SCHEME).ok_or(())?.split('/');
        let (Some(role), Some(name), Some(credential), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(());
        };
        let party = match role {
            "coordinator" => Party::Coordinator(name.parse().map_err(|_| ())?),
            "agent" if !name.is_empty() => Party::Agent(name.to_owned()),
            "gateway" if !name.is_empty() => Party::Gateway(name.to_owned()),
            _ => return Err(()),
        };
        let credential = credential.to_owned();
        (!credential.is_empty())
            .then_some(Self { party, credential })
            .ok_or(())
    }
}

impl Subject {
    /// Extracts the subject of a platform certificate. Does not verify the certificate.
    pub fn from_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::certificate::X509Certificate::from_der(der).ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        names
            .value
            .general_names
            .iter()
            .find_map(|name| match name {
                GeneralName::URI(uri) => uri.parse().ok(),
                _ => None,
            })
    }
}

/// The SNI name that clients use for every coordinator, regardless of its address.
pub const SERVER_NAME: &str = "coordinator.platform.internal";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_identity_round_trips_as_uri_and_malformed_uris_are_rejected() {
        for party in [
            Party::Coordinator(3),
            Party::Agent("node-7".to_owned()),
            Party::Gateway("gateway-1".to_owned()),
        ] {
            let credential = "c1".to_owned();
            let subject = Subject { party, credential };
            assert_eq!(subject.to_string().parse(), Ok(subject));
        }
        for invalid in [
            "",
            "platform://coordinator/x/c1",
            "platform://agent//c1",
            "platform://agent/node-7/",
            "platform://agent/node-7/c1/more",
            "platform://user/ana/c1",
            "https://agent/node-7/c1",
        ] {
            assert_eq!(invalid.parse::<Subject>(), Err(()), "{invalid}");
        }
    }
}
