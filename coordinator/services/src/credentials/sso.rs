//! What the API and the leader share for sign-on: the client of the provider, and the sealing of its secrets.

use super::encryption::Seal;
use super::secrets::NoRandomness;
use coordinator_admission::Refusal;
use coordinator_core::sso::Profile;
use coordinator_core::state::State;
use coordinator_sso::{Person, Provider, Registration};
use platform_proto::http::SIGN_ON_CALLBACK;
use platform_spec::{SignOnSettings, TenantName};

/// What a sealed value is. It opens only as the same thing, and only for the same issuer and client id, so that a change
/// of the settings cannot send a secret to another provider.
#[derive(Clone, Copy)]
pub enum Sealed<'a> {
    /// The platform's client secret.
    ClientSecret,
    /// The refresh token of this subject.
    RefreshToken(&'a str),
    /// A login that is under way.
    Ticket,
}

/// The coordinator as a client of the provider.
pub struct SignOnClient {
    /// Makes the requests.
    pub provider: Provider,
    seal: Seal,
}

/// The name under which a value is sealed. No secret of a tenant has a name with spaces.
fn label(settings: &SignOnSettings, what: Sealed<'_>) -> String {
    let client = format!("sign-on {:?} {:?}", settings.issuer, settings.client_id);
    match what {
        Sealed::ClientSecret => format!("{client} secret"),
        Sealed::RefreshToken(subject) => format!("{client} refresh {subject:?}"),
        Sealed::Ticket => format!("{client} ticket"),
    }
}

impl SignOnClient {
    /// A client that seals with this key.
    pub fn new(seal: Seal) -> Self {
        let provider = Provider::default();
        Self { provider, seal }
    }

    /// Seals a value.
    pub fn close(
        &self,
        settings: &SignOnSettings,
        what: Sealed<'_>,
        value: &str,
    ) -> Result<Vec<u8>, NoRandomness> {
        self.seal
            .close(&TenantName::default_tenant(), &label(settings, what), value)
    }

    /// Opens what [`Self::close`] has sealed.
    pub fn open(
        &self,
        settings: &SignOnSettings,
        what: Sealed<'_>,
        sealed: &[u8],
    ) -> Option<String> {
        let opened = self.seal.open(
            &TenantName::default_tenant(),
            &label(settings, what),
            sealed,
        );
        String::from_utf8(opened?).ok()
    }

    /// The current settings, and the same as the provider's client needs them.
    pub fn registration(&self, state: &State) -> Result<(SignOnSettings, Registration), Refusal> {
        let settings = state.sign_on_settings()?;
        let client_secret = state.sealed_client_secret().map(|sealed| {
            self.open(settings, Sealed::ClientSecret, sealed).ok_or_else(|| {
                Refusal::refused("the client secret was sealed by another cluster")
                    .hint("a platform administrator sets it again: platform sso set --client-secret-file FILE")
            })
        });
        let registration = Registration {
            issuer: settings.issuer.clone(),
            client_id: settings.client_id.clone(),
            client_secret: client_secret.transpose()?,
            redirect_url: format!("{}{SIGN_ON_CALLBACK}", settings.public_url),
            scopes: settings.scopes.clone(),
            prompt: settings.prompt.clone(),
            user_claim: settings.user_claim.clone(),
            groups_claim: settings.groups_claim.clone(),
        };
        Ok((settings.clone(), registration))
    }
}

/// A person as the log stores them.
pub fn profile(person: Person) -> Box<Profile> {
    Box::new(Profile {
        subject: person.subject,
        email: person.email,
        name: person.name,
        groups: person.groups,
    })
}
