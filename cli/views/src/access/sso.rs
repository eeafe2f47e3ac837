//! Renders the SSO provider, group mappings and accounts.

use cli_output::Paint;
use cli_output::amounts::ago;
use cli_output::tables::{pairs, plain, ranked_table, table};
use platform_proto::http::{AccountView, SSO_CALLBACK_PATH, SignOnPolicy};
use platform_spec::duration_ms;

/// Renders the SSO row of `platform policy show`, which is empty without a provider.
pub(crate) fn policy_row(policy: Option<&SignOnPolicy>) -> String {
    let Some(policy) = policy else {
        return String::new();
    };
    let groups = policy.groups.iter();
    let groups =
        groups.map(|one| format!("{} is {} in {}", plain(&one.group), one.role, one.tenant));
    format!(
        "{}; {}",
        plain(&policy.issuer),
        Vec::from_iter(groups).join(", ")
    )
}

/// Renders `platform sso show`.
pub fn sso_settings(policy: Option<&SignOnPolicy>, paint: Paint) -> String {
    let Some(policy) = policy else {
        return "single sign-on is off; set a provider with: platform sso set\n".to_owned();
    };
    let settings = pairs(&[
        ("issuer", plain(&policy.issuer)),
        ("client id", plain(&policy.client_id)),
        (
            "redirect URL",
            format!("{}{SSO_CALLBACK_PATH}", plain(&policy.public_url)),
        ),
        (
            "scopes",
            plain(&format!("openid {}", policy.scopes.join(" "))),
        ),
        ("prompt", plain(&policy.prompt)),
        ("user claim", plain(&policy.user_claim)),
        ("groups claim", plain(&policy.groups_claim)),
        ("token TTL", duration_ms(policy.token_life_ms)),
    ]);
    let groups = policy.groups.iter();
    let rows = groups.map(|one| vec![plain(&one.group), one.tenant.clone(), one.role.clone()]);
    let mapping = table(&["group", "tenant", "role"], rows.collect(), paint);
    format!("{settings}\n{mapping}")
}

/// Renders `platform sso accounts`.
pub fn accounts(accounts: &[AccountView], now_us: u64, paint: Paint) -> String {
    if accounts.is_empty() {
        return "no SSO accounts yet\n".to_owned();
    }
    let row = |account: &AccountView| {
        let access = match (account.active, account.renewable) {
            (false, _) => "ended",
            (true, false) => "active, no refresh token",
            (true, true) => "active",
        };
        vec![
            account.user.clone(),
            plain(account.email.as_deref().unwrap_or_default()),
            account.tenant.clone(),
            account.role.clone(),
            access.to_owned(),
            ago(account.last_us, now_us),
            ago(account.confirmed_us, now_us),
        ]
    };
    let heading = [
        ("user", 0),
        ("e-mail", 5),
        ("tenant", 2),
        ("role", 3),
        ("access", 1),
        ("last login", 4),
        ("confirmed", 6),
    ];
    ranked_table(&heading, accounts.iter().map(row).collect(), paint)
}
