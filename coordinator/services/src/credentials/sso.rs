//! Single sign-on client shared by the API and the leader, and encryption of its secrets.

use super::encryption::SecretCipher;
use super::secrets::RandomError;
use coordinator_admission::Rejection;
use coordinator_core::sso::Profile;
use coordinator_core::state::State;
use coordinator_sso::{ClientRegistration, Provider, SsoIdentity};
use platform_proto::http::SSO_CALLBACK_PATH;
use platform_spec::{SignOnSettings, TenantName};

pub use coordinator_sso::Verdict;

/// Kind of encrypted value. A ciphertext is bound to its kind, issuer and client id, so changing the settings cannot
/// send a secret to another provider.
#[derive(Clone, Copy)]
pub enum SsoSecretKind<'a> {
    ClientSecret,
    RefreshToken(&'a str),
    /// Secret of the device client with this id.
    DeviceClientSecret(&'a str),
    /// Refresh token that was issued to the device client, which alone can redeem it.
    DeviceRefreshToken {
        client_id: &'a str,
        subject: &'a str,
    },
    /// State of a login in progress.
    Ticket,
}

/// The kinds of login, which may use different clients at the provider.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoginKind {
    Browser,
    Device,
}

/// The SSO settings, and the client for one kind of login.
pub struct SsoConfig {
    pub settings: SignOnSettings,
    pub registration: ClientRegistration,
    is_device_client: bool,
}

impl SsoConfig {
    /// Returns the kind under which this client's refresh token for `subject` is encrypted.
    pub fn refresh_token_kind<'a>(&'a self, subject: &'a str) -> SsoSecretKind<'a> {
        let client_id = &self.registration.client_id;
        match self.is_device_client {
            true => SsoSecretKind::DeviceRefreshToken { client_id, subject },
            false => SsoSecretKind::RefreshToken(subject),
        }
    }
}

pub struct SsoClient {
    pub provider: Provider,
    cipher: SecretCipher,
}

/// Returns the encryption label. It contains spaces, so it cannot collide with a tenant's secret name.
fn label(settings: &SignOnSettings, kind: SsoSecretKind<'_>) -> String {
    let client = format!("sign-on {:?} {:?}", settings.issuer, settings.client_id);
    let device = |id: &str| format!("sign-on {:?} device {id:?}", settings.issuer);
    match kind {
        SsoSecretKind::ClientSecret => format!("{client} secret"),
        SsoSecretKind::RefreshToken(subject) => format!("{client} refresh {subject:?}"),
        SsoSecretKind::DeviceClientSecret(id) => format!("{} secret", device(id)),
        SsoSecretKind::DeviceRefreshToken { client_id, subject } => {
            format!("{} refresh {subject:?}", device(client_id))
        }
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

    pub fn config(&self, state: &State, login: LoginKind) -> Result<SsoConfig, Rejection> {
        let (settings, extension) = (state.sso_settings()?, state.sso_extension());
        let device_id = extension
            .options
            .device_client_id
            .filter(|_| login == LoginKind::Device);
        let (ciphertext, kind, flag) = match &device_id {
            Some(id) => (
                extension.sealed_device_secret.as_deref(),
                SsoSecretKind::DeviceClientSecret(id),
                "--device-client-secret-file",
            ),
            None => (
                state.encrypted_client_secret(),
                SsoSecretKind::ClientSecret,
                "--client-secret-file",
            ),
        };
        let client_secret = ciphertext.map(|ciphertext| {
            self.decrypt(settings, kind, ciphertext).ok_or_else(|| {
                Rejection::refused("the client secret was encrypted by another cluster").hint(
                    format!(
                        "ask a platform administrator to set it again: platform sso set {flag} FILE"
                    ),
                )
            })
        });
        let registration = ClientRegistration {
            issuer: settings.issuer.clone(),
            client_id: device_id.as_ref().unwrap_or(&settings.client_id).clone(),
            client_secret: client_secret.transpose()?,
            redirect_url: format!("{}{SSO_CALLBACK_PATH}", settings.public_url),
            scopes: settings.scopes.clone(),
            prompt: settings.prompt.clone(),
            auth_params: extension.options.auth_params,
            online_only: false,
            user_claim: settings.user_claim.clone(),
            groups_claim: settings.groups_claim.clone(),
        };
        Ok(SsoConfig {
            settings: settings.clone(),
            registration,
            is_device_client: device_id.is_some(),
        })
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
