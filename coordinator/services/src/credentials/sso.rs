//! Single sign-on client shared by the API and the leader, and encryption of its secrets.

use super::encryption::SecretCipher;
use super::secrets::RandomError;
use coordinator_admission::Rejection;
use coordinator_core::sso::Profile;
use coordinator_core::state::State;
use coordinator_sso::{ClientRegistration, Provider, SsoIdentity};
use platform_proto::http::SSO_CALLBACK_PATH;
use platform_spec::{SignOnSettings, TenantName};

/// Kind of encrypted value. A ciphertext is bound to its kind, issuer and client id, so changing the settings cannot
/// send a secret to another provider.
#[derive(Clone, Copy)]
pub enum SsoSecretKind<'a> {
    ClientSecret,
    RefreshToken(&'a str),
    /// State of a login in progress.
    Ticket,
}

pub struct SsoClient {
    pub provider: Provider,
    cipher: SecretCipher,
}

/// Returns the encryption label. It contains spaces, so it cannot collide with a tenant's secret name.
fn label(settings: &SignOnSettings, kind: SsoSecretKind<'_>) -> String {
    let client = format!("sign-on {:?} {:?}", settings.issuer, settings.client_id);
    match kind {
        SsoSecretKind::ClientSecret => format!("{client} secret"),
        SsoSecretKind::RefreshToken(subject) => format!("{client} refresh {subject:?}"),
        SsoSecretKind::Ticket => format!("{client} ticket"),
    }
}

impl SsoClient {
    /// Creates a client that encrypts its secrets with `cipher`.
    pub fn new(cipher: SecretCipher) -> Self {
        let provider = Provider::default();
        Self { provider, cipher }
    }

    pub fn encrypt(
        &self,
        settings: &SignOnSettings,
        kind: SsoSecretKind<'_>,
        value: &str,
    ) -> Result<Vec<u8>, RandomError> {
        self.cipher
            .encrypt(&TenantName::default_tenant(), &label(settings, kind), value)
    }

    /// Decrypts a value from [`Self::encrypt`].
    pub fn decrypt(
        &self,
        settings: &SignOnSettings,
        kind: SsoSecretKind<'_>,
        ciphertext: &[u8],
    ) -> Option<String> {
        let plaintext = self.cipher.decrypt(
            &TenantName::default_tenant(),
            &label(settings, kind),
            ciphertext,
        );
        String::from_utf8(plaintext?).ok()
    }

    pub fn registration(
        &self,
        state: &State,
    ) -> Result<(SignOnSettings, ClientRegistration), Rejection> {
        let settings = state.sso_settings()?;
        let client_secret = state.encrypted_client_secret().map(|ciphertext| {
            self.decrypt(settings, SsoSecretKind::ClientSecret, ciphertext).ok_or_else(|| {
                Rejection::refused("the client secret was encrypted by another cluster")
                    .hint("ask a platform administrator to set it again: platform sso set --client-secret-file FILE")
            })
        });
        let registration = ClientRegistration {
            issuer: settings.issuer.clone(),
            client_id: settings.client_id.clone(),
            client_secret: client_secret.transpose()?,
            redirect_url: format!("{}{SSO_CALLBACK_PATH}", settings.public_url),
            scopes: settings.scopes.clone(),
            prompt: settings.prompt.clone(),
            user_claim: settings.user_claim.clone(),
            groups_claim: settings.groups_claim.clone(),
        };
        Ok((settings.clone(), registration))
    }
}

/// Converts the SSO provider's user info to the profile stored in the Raft log.
pub fn profile(person: SsoIdentity) -> Box<Profile> {
    Box::new(Profile {
        subject: person.subject,
        email: person.email,
        name: person.name,
        groups: person.groups,
    })
}
