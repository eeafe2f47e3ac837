//! Assigns onboarding buddies to new users, and manages the volunteers for that role.

use crate::server::{ApiError, Call, IdempotencyKey};
use axum::Json;
use axum::extract::Path;
use coordinator_core::commands::ChangeSupport;
use coordinator_services::support::newcomers;
use platform_proto::http::{BuddyList, BuddyRequest};
use platform_spec::{Role, UserName};

/// GET /v1/buddies. Lists the onboarding buddies and volunteers that the caller may see.
pub async fn list(Call { app, identity }: Call) -> Json<BuddyList> {
    let sees_all = identity.role.includes(Role::PlatformAdmin);
    let sees = |user: &UserName| sees_all || *user == identity.user;
    let now_us = coordinator_driver::now_us();
    Json(app.driver.read(|state| {
        let (support, people) = (state.support(), newcomers::people(state, now_us));
        let pairs = support
            .buddies
            .iter()
            .filter(|pair| sees(&pair.user) || sees(&pair.buddy));
        let waiting = newcomers::without_buddy(support, &people, now_us).into_iter();
        BuddyList {
            buddies: pairs.cloned().collect(),
            volunteers: support
                .volunteers
                .iter()
                .filter(|user| sees(user))
                .map(UserName::to_string)
                .collect(),
            waiting: waiting
                .filter(|user| sees(user))
                .map(UserName::to_string)
                .collect(),
        }
    }))
}

/// Checks that `name` is a user with access to the platform. A buddy with a misspelt name would never be notified.
fn existing_user(call: &Call, name: &str) -> Result<UserName, ApiError> {
    let user = UserName::new(name)?;
    match call
        .app
        .driver
        .read(|state| newcomers::people(state, coordinator_driver::now_us()).contains_key(&user))
    {
        true => Ok(user),
        false => Err(
            ApiError::not_found(format!("user {user} has no access to the platform"))
                .hint("list users with: platform tokens list"),
        ),
    }
}

/// PUT /v1/buddies/{user}. Assigns an onboarding buddy to a user.
pub async fn set(
    call: Call,
    Path(user): Path<String>,
    idempotency_key: IdempotencyKey,
    Json(request): Json<BuddyRequest>,
) -> Result<Json<BuddyList>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let change = ChangeSupport::SetBuddy(
        existing_user(&call, &user)?,
        existing_user(&call, &request.buddy)?,
    );
    call.change_support(&idempotency_key, change).await?;
    Ok(list(call).await)
}

/// PUT /v1/volunteers/{user}. Adds a volunteer who can be assigned to new users as their onboarding buddy.
pub async fn volunteer(
    call: Call,
    Path(user): Path<String>,
    idempotency_key: IdempotencyKey,
) -> Result<Json<BuddyList>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    call.change_support(
        &idempotency_key,
        ChangeSupport::Volunteer(existing_user(&call, &user)?),
    )
    .await?;
    Ok(list(call).await)
}

/// DELETE /v1/volunteers/{user}. Removes a volunteer and their assignments as an onboarding buddy.
pub async fn withdraw(
    call: Call,
    Path(user): Path<String>,
    idempotency_key: IdempotencyKey,
) -> Result<Json<BuddyList>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    call.change_support(
        &idempotency_key,
        ChangeSupport::Withdraw(UserName::new(&user)?),
    )
    .await?;
    Ok(list(call).await)
}
