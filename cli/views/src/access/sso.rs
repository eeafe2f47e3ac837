//! Renders the SSO provider, group mappings and accounts.

use cli_output::Paint;
use cli_output::amounts::ago;
use cli_output::tables::{pairs, plain, ranked_table, table};
use platform_proto::http::{
    AccountView, SSO_CALLBACK_PATH, SignOnPolicy, SsoOptions, SsoTest, TenantRole,
};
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
pub fn sso_settings(
    policy: Option<&SignOnPolicy>,
    options: Option<&SsoOptions>,
    paint: Paint,
) -> String {
    let Some(policy) = policy else {
        return "single sign-on is off; set a provider with: platform sso set\n".to_owned();
    };
    let mut settings = vec![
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
    ];
    if let Some(options) = options {
        let params = options.auth_params.iter();
        let params = params.map(|(name, value)| plain(&format!("{name}={value}")));
        settings.extend([
            (
                "max unconfirmed",
                duration_ms(options.unconfirmed_limit_ms()),
            ),
            (
                "device client id",
                optional(options.device_client_id.as_deref()),
            ),
            ("auth parameters", Vec::from_iter(params).join("\n")),
        ]);
    }
    let settings = pairs(&settings);
    let groups = policy.groups.iter();
    let rows = groups.map(|one| vec![plain(&one.group), one.tenant.clone(), one.role.clone()]);
    let mapping = table(&["group", "tenant", "role"], rows.collect(), paint);
    format!("{settings}\n{mapping}")
}

fn optional(text: Option<&str>) -> String {
    plain(text.unwrap_or_default())
}

/// Renders `platform sso test`.
pub fn sso_test(test: &SsoTest) -> String {
    let claims = test.claims.as_object().into_iter().flatten();
    let claims = claims.map(|(name, value)| plain(&format!("{name}: {value}")));
    let login = match &test.error {
        Some(error) => format!("would be rejected: {}", plain(error)),
        None => "would succeed".to_owned(),
    };
    pairs(&[
        ("claims", Vec::from_iter(claims).join("\n")),
        ("groups", plain(&test.groups.join(", "))),
        ("mapped group", optional(test.group.as_deref())),
        ("user", optional(test.user.as_deref())),
        ("tenant", optional(test.tenant.as_deref())),
        ("role", optional(test.role.as_deref())),
        ("login", login),
        ("hint", optional(test.hint.as_deref())),
    ])
}

/// Renders a person's tenants, such as `nlp (member), vision (viewer)`.
pub(super) fn tenant_roles(memberships: &[TenantRole]) -> String {
    let items = memberships
        .iter()
        .map(|membership| format!("{} ({})", membership.tenant, membership.role));
    plain(&items.collect::<Vec<_>>().join(", "))
}

/// Renders `platform sso accounts`.
pub fn accounts(accounts: &[AccountView], now_us: u64, paint: Paint) -> String {
    if accounts.is_empty() {
        return "no SSO accounts yet\n".to_owned();
    }
    let row = |account: &AccountView| {
        let access = match (account.active, account.renewable) {
            (false, _) => "ended",
            _ if account.suspends_us.is_some_and(|at_us| at_us <= now_us) => "suspended",
            _ if account.refresh_error.is_some() => "unconfirmed",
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
    let mut text = ranked_table(&heading, accounts.iter().map(row).collect(), paint);
    for account in accounts {
        if !account.further_tenants.is_empty() {
            text += &format!(
                "{} is also in {}\n",
                account.user,
                tenant_roles(&account.further_tenants)
            );
        }
        if let Some(error) = &account.refresh_error {
            text += &format!("{} is unconfirmed: {}\n", account.user, plain(error));
        }
    }
    text
}
