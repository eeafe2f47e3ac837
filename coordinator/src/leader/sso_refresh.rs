//! Refreshes each SSO account halfway through its token lifetime. The provider's response extends the tokens, changes
//! their tenant and role, or revokes them. If the provider stays unreachable, the tokens expire.

use super::context::Leader;
use coordinator_core::commands::{Command, EndAccess, RenewAccount};
use coordinator_core::sso::{Account, Profile, RefreshFailure};
use coordinator_core::state::State;
use coordinator_services::credentials::sso::{LoginKind, SsoConfig, Verdict, profile};
use futures::StreamExt as _;
use platform_spec::{DAY_US, OPERATIONS_LEVEL, UserName};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_CONCURRENT_REFRESHES: usize = 8;
/// The retry interval is the token lifetime divided by this. Refreshing starts halfway, which leaves ten attempts.
const RETRIES_PER_LIFETIME: u64 = 20;
/// How long the groups from a login stay in use if refreshes do not report any. A login lasts as long.
const MAX_GROUPS_AGE_US: u64 = 30 * DAY_US;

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

/// Decrypts the account's refresh token, and returns it with the client to which it was issued.
fn refresh_token(leader: &Leader, account: &Account) -> Result<(SsoConfig, String), String> {
    let ciphertext = account.sealed_refresh.as_deref().unwrap_or_default();
    for login in [LoginKind::Browser, LoginKind::Device] {
        let config = leader.read(|state| leader.sso.config(state, login));
        let config = config.map_err(|rejection| rejection.message)?;
        let kind = config.refresh_token_kind(&account.subject);
        if let Some(token) = leader.sso.decrypt(&config.settings, kind, ciphertext) {
            return Ok((config, token));
        }
    }
    Err("the refresh token belongs to another client id or cluster; log in again".to_owned())
}

/// Returns the stored profile, for a provider that confirms a user without reporting their groups.
fn stored_profile(account: &Account) -> Result<Box<Profile>, (Verdict, String)> {
    if account.last_us + MAX_GROUPS_AGE_US <= coordinator_driver::now_us() {
        let error = "the provider reports groups only at login; log in again";
        return Err((Verdict::Unrelated, error.to_owned()));
    }
    Ok(Box::new(Profile {
        subject: account.subject.clone(),
        email: account.email.clone(),
        name: account.name.clone(),
        groups: account.groups.clone(),
    }))
}

/// Asks the provider for the user's profile. A new refresh token is put into `rotated`, even if this fails.
async fn refresh(
    leader: &Leader,
    account: &Account,
    rotated: &mut Option<Vec<u8>>,
) -> Result<Box<Profile>, (Verdict, String)> {
    let (client, subject) = (&leader.sso, &account.subject);
    let (config, token) =
        refresh_token(leader, account).map_err(|error| (Verdict::Unrelated, error))?;
    let outcome = client
        .provider
        .refresh(&config.registration, subject, &token)
        .await;
    if let Some(new) = outcome.refresh_token {
        let sealed = client.encrypt(&config.settings, config.refresh_token_kind(subject), &new);
        *rotated = Some(sealed.map_err(|error| (Verdict::Unrelated, error.to_string()))?);
    }
    match outcome.identity {
        Ok(Some(person)) => Ok(profile(person)),
        Ok(None) => stored_profile(account),
        Err((verdict, error)) => Err((verdict, error.to_string())),
    }
}

async fn renew(leader: &Leader, user: &UserName) -> Result<(), String> {
    let account = leader.read(|state| state.account(user).cloned());
    let account = account.map_err(|rejection| rejection.message)?;
    if account.sealed_refresh.is_none() {
        return Ok(());
    }
    let mut renewal = RenewAccount {
        user: user.clone(),
        confirmed_us: account.confirmed_us,
        profile: None,
        sealed_refresh: None,
        failure: None,
    };
    let mut result = Ok(());
    match refresh(leader, &account, &mut renewal.sealed_refresh).await {
        Ok(profile) => renewal.profile = Some(profile),
        Err((Verdict::Revoked, reason)) => {
            let end = EndAccess {
                user: user.clone(),
                confirmed_us: Some(account.confirmed_us),
                reason: Some(reason),
            };
            leader.propose(Command::EndAccess(end)).await;
        }
        Err((verdict, error)) => {
            metrics::counter!("coordinator_sso_refresh_failures_total").increment(1);
            result = Err(error.clone());
            // Store only the first failure and the first declined refresh: errors often differ by a request id.
            let declined = verdict == Verdict::Declined;
            let is_new = account
                .failure
                .is_none_or(|known| declined && !known.declined);
            if is_new && leader.read(State::rules) >= OPERATIONS_LEVEL {
                renewal.failure = Some(Box::new(RefreshFailure { error, declined }));
            }
        }
    }
    if renewal.profile.is_some() || renewal.sealed_refresh.is_some() || renewal.failure.is_some() {
        // Ignore the result: the renewal is rejected if the user has logged in again, which is harmless.
        leader.propose(Command::RenewAccount(renewal)).await;
    }
    result
}
