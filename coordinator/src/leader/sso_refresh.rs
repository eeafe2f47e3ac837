//! Refreshes each SSO account halfway through its token lifetime. The provider's response extends the tokens, changes
//! their tenant and role, or revokes them. If the provider stays unreachable, the tokens expire.

use super::context::Leader;
use coordinator_core::commands::{Command, EndAccess, RenewAccount};
use coordinator_core::sso::Account;
use coordinator_core::state::State;
use coordinator_services::credentials::sso::{SsoSecretKind, profile};
use futures::StreamExt as _;
use platform_spec::UserName;
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_CONCURRENT_REFRESHES: usize = 8;
/// The retry interval is the token lifetime divided by this. Refreshing starts halfway, which leaves ten attempts.
const RETRIES_PER_LIFETIME: u64 = 20;

pub async fn run(leader: &Leader) {
    let mut last_attempt_us = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now_us = coordinator_driver::now_us();
        let due = leader.read(|state| due(state, &last_attempt_us, now_us));
        last_attempt_us.extend(due.iter().map(|user| (user.clone(), now_us)));
        let renewals = futures::stream::iter(due).for_each_concurrent(
            MAX_CONCURRENT_REFRESHES,
            |user| async move {
                if let Err(reason) = renew(leader, &user).await {
                    tracing::warn!(%user, reason, "failed to refresh SSO account; will retry");
                }
            },
        );
        renewals.await;
    }
}

fn due(state: &State, last_attempt_us: &BTreeMap<UserName, u64>, now_us: u64) -> Vec<UserName> {
    let Ok(settings) = state.sso_settings() else {
        return Vec::new();
    };
    let lifetime_us = settings.token_life_ms * 1000;
    let is_due = |account: &&Account| {
        let last_attempt_us = last_attempt_us.get(&account.user);
        account.sealed_refresh.is_some()
            && account.confirmed_us + lifetime_us / 2 <= now_us
            && last_attempt_us.is_none_or(|last_attempt_us| {
                last_attempt_us + lifetime_us / RETRIES_PER_LIFETIME <= now_us
            })
    };
    let due = state.accounts().filter(is_due);
    due.map(|account| account.user.clone()).collect()
}

async fn renew(leader: &Leader, user: &UserName) -> Result<(), String> {
    let client = &leader.sso;
    let (account, registered) =
        leader.read(|state| (state.account(user).cloned(), client.registration(state)));
    let account = account.map_err(|rejection| rejection.message)?;
    let (settings, registration) = registered.map_err(|rejection| rejection.message)?;
    let Some(ciphertext) = &account.sealed_refresh else {
        return Ok(());
    };
    let (user, confirmed_us) = (user.clone(), account.confirmed_us);
    let revoke = |reason: String| {
        Command::EndAccess(EndAccess {
            user: user.clone(),
            confirmed_us: Some(confirmed_us),
            reason: Some(reason),
        })
    };
    let kind = SsoSecretKind::RefreshToken(&account.subject);
    let Some(refresh_token) = client.decrypt(&settings, kind, ciphertext) else {
        let reason = "the refresh token belongs to another client id or another cluster";
        leader.propose(revoke(reason.to_owned())).await;
        return Ok(());
    };
    let refreshed = client
        .provider
        .refresh(&registration, &account.subject, &refresh_token)
        .await;
    let (profile, failure) = match refreshed.identity {
        Ok(person) => (Some(profile(person)), None),
        Err(error) if error.is_user_rejected() => {
            leader.propose(revoke(error.to_string())).await;
            return Ok(());
        }
        Err(error) => (None, Some(error.to_string())),
    };
    let sealed_refresh = refreshed
        .refresh_token
        .map(|new| client.encrypt(&settings, kind, &new));
    let sealed_refresh = sealed_refresh
        .transpose()
        .map_err(|error| error.to_string())?;
    if profile.is_some() || sealed_refresh.is_some() {
        let renewal = RenewAccount {
            user,
            confirmed_us,
            profile,
            sealed_refresh,
        };
        // Ignore the result: the renewal is rejected if the user has logged in again, which is harmless.
        leader.propose(Command::RenewAccount(renewal)).await;
    }
    failure.map_or(Ok(()), Err)
}
