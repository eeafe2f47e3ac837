//! Lists, sets and removes tenant secrets. Only runs can read their values.

use crate::server::{ApiError, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::Path;
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::Release;
use coordinator_core::secrets::{MAX_SECRET_BYTES, Secret};
use coordinator_core::state::State as Replicated;
use platform_proto::http::{SecretList, SecretRequest, SecretView};
use platform_spec::{Role, TenantName};

fn view(tenant: &TenantName, name: &str, secret: &Secret) -> SecretView {
    SecretView {
        name: name.to_owned(),
        tenant: tenant.to_string(),
        set_us: secret.set_us,
        set_by: secret.set_by.clone(),
        needed_by: Vec::new(),
    }
}

/// Requires permission to submit runs in the tenant, since any such run can read its secrets.
fn authorize_tenant(identity: &Identity, tenant: &str) -> Result<TenantName, ApiError> {
    let tenant = TenantName::new(tenant)?;
    identity.require(if tenant == identity.tenant {
        Role::Member
    } else {
        Role::PlatformAdmin
    })?;
    Ok(tenant)
}

fn find_secret(
    state: &Replicated,
    tenant: &TenantName,
    name: &str,
) -> Result<SecretView, ApiError> {
    let mut secrets = state.secrets(tenant);
    let found = secrets.find(|(known, _)| *known == name);
    found
        .map(|(name, secret)| view(tenant, name, secret))
        .ok_or_else(|| {
            ApiError::not_found(format!("tenant {tenant} has no secret {name:?}"))
                .hint("list the tenant's secrets with: platform secrets list")
        })
}

fn dependent_deployments(state: &Replicated, tenant: &TenantName, secret: &str) -> Vec<String> {
    let needs_secret = |release: &Release| {
        release.phase.needs_replicas()
            && release.replica().secrets.iter().any(|name| name == secret)
    };
    state
        .deployments()
        .values()
        .filter(|deployment| {
            deployment.tenant == *tenant && deployment.releases.values().any(needs_secret)
        })
        .map(|deployment| deployment.model.to_string())
        .collect()
}

/// GET /v1/tenants/{tenant}/secrets. Lists a tenant's secrets, without their values.
pub async fn list(
    Call { app, identity }: Call,
    Path(tenant): Path<String>,
) -> Result<Json<SecretList>, ApiError> {
    let tenant = authorize_tenant(&identity, &tenant)?;
    app.driver.read(|state| {
        state.admission_context(&tenant)?;
        let secrets = state.secrets(&tenant);
        Ok(Json(SecretList {
            secrets: secrets
                .map(|(name, secret)| view(&tenant, name, secret))
                .collect(),
        }))
    })
}

/// PUT /v1/tenants/{tenant}/secrets/{secret}. Creates or replaces a secret.
pub async fn set(
    Call { app, identity }: Call,
    Path((tenant, name)): Path<(String, String)>,
    key: IdempotencyKey,
    Json(request): Json<SecretRequest>,
) -> Result<Json<SecretView>, ApiError> {
    let tenant = authorize_tenant(&identity, &tenant)?;
    let bytes = request.value.len();
    if !(1..=MAX_SECRET_BYTES).contains(&bytes) {
        return Err(ApiError::invalid(format!(
            "the value of secret {name:?} has an invalid size ({bytes} bytes)"
        ))
        .allowed(format!("1 to {MAX_SECRET_BYTES} bytes of text"))
        .hint("store larger values in the run's folder or in an artifact"));
    }
    let sealed = app.cipher.encrypt(&tenant, &name, &request.value)?;
    let command = Command::SetSecret(commands::SetSecret {
        tenant: tenant.clone(),
        name: name.clone(),
        sealed,
    });
    app.propose(&identity, key.validate()?, command).await?;
    app.driver
        .read(|state| find_secret(state, &tenant, &name).map(Json))
}

/// DELETE /v1/tenants/{tenant}/secrets/{secret}. Removes a secret and returns it without its value.
pub async fn remove(
    Call { app, identity }: Call,
    Path((tenant, name)): Path<(String, String)>,
    key: IdempotencyKey,
) -> Result<Json<SecretView>, ApiError> {
    let tenant = authorize_tenant(&identity, &tenant)?;
    let mut removed = app
        .driver
        .read(|state| find_secret(state, &tenant, &name))?;
    removed.needed_by = app
        .driver
        .read(|state| dependent_deployments(state, &tenant, &name));

    let command = Command::RemoveSecret(commands::RemoveSecret { tenant, name });
    app.propose(&identity, key.validate()?, command).await?;
    Ok(Json(removed))
}
