//! SSO administration: configures the provider and group mapping, and lists, links and revokes accounts.

use crate::server::{ApiError, App, Call, IdempotencyKey};
use axum::Json;
use coordinator_admission::Rejection;
use coordinator_core::commands::{Command, EndAccess, LinkAccount, SetSso};
use coordinator_core::sso::{Account, SsoExtension};
use coordinator_core::state::State;
use coordinator_services::credentials::sso::SsoSecretKind;
use coordinator_sso::{check_auth_params, check_issuer, check_public_url};
use platform_proto::http::{
    AccountLink, AccountList, AccountRevocation, AccountView, SignOnChange, SignOnChanged,
    SignOnPolicy,
};
use platform_spec::{Role, SignOnSettings, SsoOptions, UserName};

const MAX_CLIENT_SECRET_BYTES: usize = 4096;

/// Returns the SSO section of the policy, if SSO is configured.
pub fn policy(state: &State) -> Option<SignOnPolicy> {
    state.sso_settings().ok().map(SignOnPolicy::from)
}

fn settings_from_http(policy: SignOnPolicy) -> Result<SignOnSettings, ApiError> {
    check_issuer(&policy.issuer).map_err(|error| ApiError::invalid(error.to_string()))?;
    let public_url = check_public_url(&policy.public_url);
    Ok(SignOnSettings {
        public_url: public_url.map_err(|error| ApiError::invalid(error.to_string()))?,
        ..SignOnSettings::from_wire(policy)?
    })
}

fn account_view(state: &State, account: &Account) -> AccountView {
    AccountView {
        user: account.user.to_string(),
        subject: account.subject.clone(),
        email: account.email.clone(),
        name: account.name.clone(),
        groups: account.groups.iter().cloned().collect(),
        tenant: account.tenant.to_string(),
        role: account.role.as_str().to_owned(),
        further_tenants: state
            .further_roles_of_account(account)
            .into_iter()
            .map(Into::into)
            .collect(),
        active: account.active,
        renewable: account.sealed_refresh.is_some(),
        first_us: account.first_us,
        last_us: account.last_us,
        confirmed_us: account.confirmed_us,
        suspends_us: state.suspends_us(&account.user).filter(|_| account.active),
        refresh_error: account
            .failure
            .as_ref()
            .filter(|_| account.active)
            .map(|one| one.error.clone()),
    }
}

/// Returns the accounts that `settings` would change, with the changes applied.
fn affected_accounts(state: &State, settings: Option<&SignOnSettings>) -> Vec<AccountView> {
    let changed = state.accounts().filter_map(|account| {
        let mut after = account.clone();
        after.apply_mapping(settings);
        let further =
            state.further_roles_of_groups(settings.filter(|_| after.active), &after.groups);
        let is_changed = after != *account || further != state.further_roles_of_account(account);
        is_changed.then(|| AccountView {
            further_tenants: further.into_iter().map(Into::into).collect(),
            ..account_view(state, &after)
        })
    });
    changed.collect()
}

/// Encrypts a client secret. An empty one means that the client is public.
fn seal(
    app: &App,
    settings: &SignOnSettings,
    kind: SsoSecretKind<'_>,
    secret: &str,
) -> Result<Option<Vec<u8>>, ApiError> {
    match secret.len() {
        0 => Ok(None),
        1..=MAX_CLIENT_SECRET_BYTES => Ok(Some(app.sso.encrypt(settings, kind, secret)?)),
        bytes => Err(
            ApiError::invalid(format!("the client secret is too long ({bytes} bytes)"))
                .allowed(format!("up to {MAX_CLIENT_SECRET_BYTES}")),
        ),
    }
}

/// Combines the requested options and device client secret with the stored ones.
fn updated_extension(
    app: &App,
    settings: &SignOnSettings,
    options: Option<SsoOptions>,
    secret: Option<&str>,
) -> Result<SsoExtension, ApiError> {
    let stored = app.driver.read(|state| {
        let mut stored = state.sso_extension();
        if state
            .sso_settings()
            .is_ok_and(|before| before.issuer != settings.issuer)
        {
            stored.options.forget_provider();
        }
        stored
    });
    let options = options.unwrap_or_else(|| stored.options.clone());
    check_auth_params(&options.auth_params)
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    let is_same_client = options.device_client_id == stored.options.device_client_id;
    let sealed_device_secret = match (&options.device_client_id, secret) {
        (Some(id), Some(secret)) => {
            seal(app, settings, SsoSecretKind::DeviceClientSecret(id), secret)?
        }
        (Some(_), None) => stored.sealed_device_secret.filter(|_| is_same_client),
        (None, None | Some("")) => None,
        (None, Some(_)) => {
            return Err(
                ApiError::invalid("a device client secret needs a device client")
                    .hint("add --device-client-id ID"),
            );
        }
    };
    Ok(SsoExtension {
        options,
        sealed_device_secret,
    })
}

/// GET /v1/sso/options. Returns the SSO settings that are not part of the policy.
pub async fn options(Call { app, identity }: Call) -> Result<Json<SsoOptions>, ApiError> {
    identity.require(Role::Viewer)?;
    Ok(Json(app.driver.read(State::sso_extension).options))
}

/// PUT /v1/policy/sso. Configures the SSO provider and group mapping, or disables SSO.
pub async fn set(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<SignOnChange>,
) -> Result<Json<SignOnChanged>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let (before, previous_secret) = app.driver.read(|state| {
        let sealed = state.encrypted_client_secret().map(<[u8]>::to_vec);
        (state.sso_settings().ok().cloned(), sealed)
    });
    let mut settings = request.sign_on.map(settings_from_http).transpose()?;
    let mut sealed_secret = None;
    let mut extension = SsoExtension::default();
    if let Some(settings) = &mut settings {
        let before = before.filter(|before| before.issuer == settings.issuer);
        let is_same_client = before
            .as_ref()
            .is_some_and(|one| one.client_id == settings.client_id);
        sealed_secret = match request.client_secret.as_deref() {
            Some(secret) => seal(&app, settings, SsoSecretKind::ClientSecret, secret)?,
            None if is_same_client => previous_secret,
            None => {
                return Err(ApiError::invalid(
                    "changing the issuer or client id requires a client secret",
                )
                .hint("add --client-secret-file FILE, or --no-client-secret for a public client"));
            }
        };
        extension = updated_extension(
            &app,
            settings,
            request.options,
            request.device_client_secret.as_deref(),
        )?;
        // Contact the provider only if necessary, so that the group mapping can be changed while the provider is down.
        if before.is_none() || settings.scopes.is_empty() {
            let supported_scopes = app.sso.provider.probe(&settings.issuer).await.map_err(|error| {
                Rejection::refused(error.to_string())
                    .hint("the issuer is the provider's URL without /.well-known/openid-configuration")
            })?;
            if settings.scopes.is_empty() {
                settings.scopes = supported_scopes;
            }
        }
    }
    let changed = SignOnChanged {
        sign_on: settings.as_ref().map(SignOnPolicy::from),
        options: Some(extension.options.clone()),
        affected: app
            .driver
            .read(|state| affected_accounts(state, settings.as_ref())),
    };
    let change = SetSso {
        policy_version: request.version,
        settings: settings.map(Box::new),
        sealed_secret,
        extension: (extension != SsoExtension::default()).then(|| Box::new(extension)),
    };
    if request.dry_run {
        app.driver.read(|state| state.check_sso(&change))?;
    } else {
        app.propose(&identity, key.validate()?, Command::SetSignOn(change))
            .await?;
    }
    Ok(Json(changed))
}

/// GET /v1/accounts. Lists the SSO accounts, for platform administrators.
pub async fn accounts(Call { app, identity }: Call) -> Result<Json<AccountList>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let accounts = app.driver.read(|state| {
        state
            .accounts()
            .map(|one| account_view(state, one))
            .collect()
    });
    Ok(Json(AccountList { accounts }))
}

/// POST /v1/accounts/link. Links a platform user name to an SSO identity.
pub async fn link(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<AccountLink>,
) -> Result<Json<AccountLink>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let link = LinkAccount {
        user: UserName::new(&request.user)?,
        subject: request.subject.clone(),
    };
    if request.dry_run {
        app.driver.read(|state| state.check_link(&link))?;
    } else {
        app.propose(&identity, key.validate()?, Command::LinkAccount(link))
            .await?;
    }
    Ok(Json(request))
}

/// POST /v1/accounts/revoke. Revokes the access tokens of an SSO account.
pub async fn revoke(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<AccountRevocation>,
) -> Result<Json<AccountView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let user = UserName::new(&request.user)?;
    if !request.dry_run {
        let end = EndAccess {
            user: user.clone(),
            confirmed_us: None,
            reason: None,
        };
        app.propose(&identity, key.validate()?, Command::EndAccess(end))
            .await?;
    }
    Ok(Json(app.driver.read(|state| {
        state.account(&user).map(|one| account_view(state, one))
    })?))
}
