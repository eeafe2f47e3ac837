//! `platform sso`: manages the identity provider, group mappings and accounts.

use super::sso_login;
use clap::{Args, Subcommand};
use cli_client::{Client, parse};
use cli_output::failure::{Failure, Outcome, exit, read_text};
use cli_output::{Printer, amounts, terminal};
use platform_proto::http::{
    AccountLink, AccountList, AccountRevocation, AccountView, GroupMapping, PolicyView,
    SignOnChange, SignOnChanged, SignOnPolicy, SsoOptions, SsoTestProgress,
};
use serde::Serialize;
use std::path::{Path, PathBuf};

const DEFAULT_TOKEN_TTL_MS: u64 = 3_600 * 1000;

/// `platform sso`.
#[derive(Debug, Subcommand)]
pub enum Sso {
    /// Show the identity provider and the group mapping
    Show,
    /// Update the provider or mapping; omitted settings stay unchanged
    #[command(after_help = "\
Examples:
  platform sso set --issuer https://id.example --client-id platform \\
      --client-secret-file secret.txt --group ml-nlp=nlp
  platform sso set --group ml-platform=default:platform-admin \\
      --no-group interns --dry-run")]
    Set(Box<Set>),
    /// Try a login, and show its claims and the role they map to
    #[command(after_help = "\
Creates no account or token, and keeps your current login. Exits with 5 if the
login would be rejected.")]
    Test {
        /// Log in with a local browser [default with a display]
        #[arg(long, conflicts_with = "device")]
        browser: bool,
        /// Log in with a code that is confirmed on any device [default without a display]
        #[arg(long)]
        device: bool,
    },
    /// Turn single sign-on off and revoke the access of all its users
    Off(ConfirmArgs),
    /// List the users who have logged in with single sign-on
    Accounts,
    /// Link a provider account to an existing or differently named user
    Link {
        /// User name on the platform
        #[arg(value_name = "USER")]
        user: String,
        /// The user's id at the provider, as shown in their failed login
        #[arg(value_name = "SUBJECT")]
        subject: String,
        /// Validate the link without creating it
        #[arg(long)]
        dry_run: bool,
    },
    /// Revoke a user's tokens; the provider may let them log in again
    Revoke {
        /// User name
        #[arg(value_name = "USER")]
        user: String,
        /// Show the account without revoking its tokens
        #[arg(long)]
        dry_run: bool,
    },
}

/// Flags for changes that can revoke users' access.
#[derive(Debug, Args)]
pub struct ConfirmArgs {
    /// Show the affected users without applying the change
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation when users would lose access
    #[arg(long, short)]
    yes: bool,
}

/// `platform sso set`.
#[derive(Debug, Args)]
pub struct Set {
    /// Issuer URL of the OpenID Connect provider
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// Client id of the platform at the provider
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// File that holds the client secret; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// The client is public and has no secret
    #[arg(long, conflicts_with = "client_secret_file")]
    no_client_secret: bool,
    /// Client id for device logins, if they need a separate or public client; '' removes it
    #[arg(long, value_name = "ID")]
    device_client_id: Option<String>,
    /// File that holds the device client's secret [default: the client is public]
    #[arg(long, value_name = "FILE")]
    device_client_secret_file: Option<PathBuf>,
    /// Address at which browsers reach the platform [default: the one that this command uses]
    #[arg(long, value_name = "URL")]
    public_url: Option<String>,
    /// Map a group to a tenant and a role (member by default); repeatable
    #[arg(long = "group", value_name = "GROUP=TENANT[:ROLE]", value_parser = parse_mapping)]
    groups: Vec<GroupMapping>,
    /// Remove a group from the mapping
    #[arg(long = "no-group", value_name = "GROUP")]
    no_groups: Vec<String>,
    /// How long a login stays valid after the provider last confirmed the user [default: 1h]
    #[arg(long = "token-ttl", alias = "token-life", value_name = "TIME", value_parser = parse::duration_ms)]
    token_life_ms: Option<u64>,
    /// How long other tokens and schedules work after the last confirmation [default: 7d]
    #[arg(long = "max-unconfirmed", value_name = "TIME", value_parser = parse::duration_ms)]
    max_unconfirmed_ms: Option<u64>,
    /// Add a parameter to login requests; an empty value removes it; repeatable
    #[arg(long = "auth-param", value_name = "NAME=VALUE", value_parser = parse_param)]
    auth_params: Vec<(String, String)>,
    /// Scopes to request besides openid [default: profile,email,groups,offline_access, if the provider offers them]
    #[arg(long, value_name = "SCOPE,...", value_delimiter = ',')]
    scopes: Option<Vec<String>>,
    /// OpenID Connect `prompt` parameter for browser logins; '' omits it. Entra ID gets none unless given [default: consent]
    #[arg(long, value_name = "PROMPT")]
    prompt: Option<String>,
    /// Claim from which new accounts get their user name [default: preferred_username]
    #[arg(long, value_name = "CLAIM")]
    user_claim: Option<String>,
    /// Claim that lists a person's groups [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    #[command(flatten)]
    care: ConfirmArgs,
}

/// Parses `GROUP=TENANT[:ROLE]`. The group may contain `=`, as LDAP names do.
fn parse_mapping(text: &str) -> Result<GroupMapping, Failure> {
    let (group, target) = text.rsplit_once('=').ok_or_else(|| {
        Failure::usage(format!("missing tenant in `{text}`"))
            .allowed("GROUP=TENANT or GROUP=TENANT:ROLE")
    })?;
    let (tenant, role) = target.split_once(':').unwrap_or((target, "member"));
    Ok(GroupMapping {
        group: group.to_owned(),
        tenant: tenant.to_owned(),
        role: role.to_owned(),
    })
}

fn parse_param(text: &str) -> Result<(String, String), Failure> {
    let (name, value) = text.split_once('=').ok_or_else(|| {
        Failure::usage(format!("missing value in `{text}`")).allowed("NAME=VALUE")
    })?;
    Ok((name.to_owned(), value.to_owned()))
}

/// OpenID Connect grants `offline_access` only with `prompt=consent`. Entra ID does not need it, and responds to it
/// with "Need admin approval" if users may not consent. Its issuers end in `/v2.0` in every Azure cloud.
fn default_prompt(issuer: &str) -> &'static str {
    let is_entra = issuer.trim_end_matches('/').ends_with("/v2.0")
        || issuer.starts_with("https://sts.windows.net/");
    if is_entra { "" } else { "consent" }
}

impl Set {
    /// Applies the flags to the current settings. `url` is the default public URL.
    fn apply(
        &self,
        before: Option<SignOnPolicy>,
        options: &mut SsoOptions,
        url: &str,
    ) -> Result<SignOnPolicy, Failure> {
        if before.is_none() && (self.issuer.is_none() || self.client_id.is_none()) {
            return Err(Failure::usage("no identity provider is configured")
                .hint("set one with --issuer URL and --client-id ID"));
        }
        let mut policy = before.unwrap_or_else(|| SignOnPolicy {
            issuer: String::new(),
            client_id: String::new(),
            public_url: url.split(',').next().unwrap_or_default().to_owned(),
            scopes: Vec::new(),
            prompt: default_prompt("").to_owned(),
            user_claim: "preferred_username".to_owned(),
            groups_claim: "groups".to_owned(),
            token_life_ms: DEFAULT_TOKEN_TTL_MS,
            groups: Vec::new(),
        });
        if let Some(issuer) = self.issuer.as_ref().filter(|new| **new != policy.issuer) {
            policy.scopes.clear();
            options.forget_provider();
            if policy.prompt == default_prompt(&policy.issuer) {
                default_prompt(issuer).clone_into(&mut policy.prompt);
            }
        }
        self.apply_options(options);
        for (setting, given) in [
            (&mut policy.issuer, &self.issuer),
            (&mut policy.client_id, &self.client_id),
            (&mut policy.public_url, &self.public_url),
            (&mut policy.prompt, &self.prompt),
            (&mut policy.user_claim, &self.user_claim),
            (&mut policy.groups_claim, &self.groups_claim),
        ] {
            if let Some(given) = given {
                setting.clone_from(given);
            }
        }
        policy.scopes = self.scopes.clone().unwrap_or(policy.scopes);
        policy.token_life_ms = self.token_life_ms.unwrap_or(policy.token_life_ms);
        for group in &self.no_groups {
            let index = policy.groups.iter().position(|entry| entry.group == *group);
            policy.groups.remove(index.ok_or_else(|| {
                Failure::not_found(format!("group {group:?} is not mapped to a tenant"))
                    .hint("see the mapping with: platform sso show")
            })?);
        }
        for new in &self.groups {
            match policy
                .groups
                .iter_mut()
                .find(|entry| entry.group == new.group)
            {
                Some(old) => *old = new.clone(),
                None => policy.groups.push(new.clone()),
            }
        }
        Ok(policy)
    }

    fn apply_options(&self, options: &mut SsoOptions) {
        options.max_unconfirmed_ms = self.max_unconfirmed_ms.or(options.max_unconfirmed_ms);
        if let Some(id) = &self.device_client_id {
            options.device_client_id = (!id.is_empty()).then(|| id.clone());
        }
        options.auth_params.extend(self.auth_params.clone());
        options.auth_params.retain(|_, value| !value.is_empty());
    }
}

fn read_secret(
    printer: &Printer,
    label: &str,
    file: Option<&Path>,
) -> Result<Option<String>, Failure> {
    let Some(file) = file else {
        return Ok(None);
    };
    let secret = match file == Path::new("-") {
        true => terminal::read_secret(printer, label)?,
        false => read_text(file)?,
    };
    match secret.trim() {
        "" => Err(Failure::usage(format!(
            "the {label} in {} is empty",
            file.display()
        ))),
        secret => Ok(Some(secret.to_owned())),
    }
}

/// Returns `None` if the coordinator predates these settings.
async fn fetch_options(client: &Client) -> Result<Option<SsoOptions>, Failure> {
    match client.get("/v1/sso/options").await {
        Err(failure) if failure.body.code == "not-found" => Ok(None),
        result => result.map(Some),
    }
}

fn needs_upgrade(feature: &str) -> Failure {
    Failure::error(format!("the coordinator is too old for {feature}"))
        .hint("upgrade the coordinators first")
}

/// The JSON output of `platform sso show`.
#[derive(Serialize)]
struct AllSettings<'a> {
    #[serde(flatten)]
    policy: &'a SignOnPolicy,
    #[serde(flatten)]
    options: Option<&'a SsoOptions>,
}

/// Runs a `platform sso` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Sso) -> Outcome {
    let mut is_dry_run = false;
    match command {
        Sso::Show => {
            let policy: PolicyView = client.get("/v1/policy").await?;
            let options = fetch_options(client).await?;
            let (policy, options) = (policy.sign_on.as_ref(), options.as_ref());
            let all = policy.map(|policy| AllSettings { policy, options });
            printer.result(&all, |paint| {
                cli_views::sso_settings(policy, options, paint)
            })?;
        }
        Sso::Test { browser, device } => {
            if fetch_options(client).await?.is_none() {
                return Err(needs_upgrade("`platform sso test`"));
            }
            // Check the caller's role before they go through the provider's login.
            let _: AccountList = client.get("/v1/accounts").await?;
            let test = sso_login::run::<SsoTestProgress>(client, printer, browser, device).await?;
            printer.result(&test, |_| cli_views::sso_test(&test))?;
            printer.note("nothing was changed");
            return Ok(test.error.map_or(exit::DONE, |_| exit::REFUSED));
        }
        Sso::Set(args) => return change(client, printer, Some(&args), &args.care).await,
        Sso::Off(confirm) => return change(client, printer, None, &confirm).await,
        Sso::Accounts => {
            let list: AccountList = client.get("/v1/accounts").await?;
            printer.result(&list, |paint| {
                cli_views::accounts(&list.accounts, amounts::now_us(), paint)
            })?;
        }
        Sso::Link {
            user,
            subject,
            dry_run,
        } => {
            is_dry_run = dry_run;
            let link = AccountLink {
                user,
                subject,
                dry_run,
            };
            let link: AccountLink = client.post("/v1/accounts/link", &link).await?;
            printer.result(&link, |_| {
                format!(
                    "single sign-on subject {:?} logs in as {}",
                    link.subject, link.user
                )
            })?;
        }
        Sso::Revoke { user, dry_run } => {
            is_dry_run = dry_run;
            let request = AccountRevocation { user, dry_run };
            let account: AccountView = client.post("/v1/accounts/revoke", &request).await?;
            printer.result(&account, |paint| {
                cli_views::accounts(std::slice::from_ref(&account), amounts::now_us(), paint)
            })?;
        }
    }
    if is_dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}

/// Updates or disables SSO. Does a dry run first, and asks for confirmation if users would lose access.
async fn change(
    client: &Client,
    printer: &Printer,
    set: Option<&Set>,
    confirm: &ConfirmArgs,
) -> Outcome {
    let current: PolicyView = client.get("/v1/policy").await?;
    let mut request = SignOnChange {
        version: current.version,
        sign_on: None,
        client_secret: None,
        options: None,
        device_client_secret: None,
        dry_run: true,
    };
    if let Some(set) = set {
        let stored = fetch_options(client).await?;
        let mut options = stored.clone().unwrap_or_default();
        request.sign_on = Some(set.apply(current.sign_on, &mut options, client.url())?);
        if stored.is_some() {
            request.options = Some(options);
        } else if options != SsoOptions::default() {
            return Err(needs_upgrade(
                "--max-unconfirmed, --auth-param and --device-client-id",
            ));
        }
        let secret = read_secret(printer, "client secret", set.client_secret_file.as_deref())?;
        request.client_secret = secret.or(set.no_client_secret.then(String::new));
        let file = set.device_client_secret_file.as_deref();
        request.device_client_secret = read_secret(printer, "device client secret", file)?;
    }
    let path = "/v1/policy/sign-on";
    let mut changed: SignOnChanged = client.put(path, &request).await?;
    if !confirm.dry_run {
        let losing = changed.affected.iter().filter(|account| !account.active);
        let losing: Vec<&str> = losing.map(|account| account.user.as_str()).collect();
        if !losing.is_empty() && !confirm.yes {
            printer.confirm(&format!("revoke the access of {}?", losing.join(", ")))?;
        }
        request.dry_run = false;
        changed = client.put(path, &request).await?;
    }
    printer.result(&changed, |paint| {
        let mut text =
            cli_views::sso_settings(changed.sign_on.as_ref(), changed.options.as_ref(), paint);
        if !changed.affected.is_empty() {
            text.push_str("\naffected:\n");
            text.push_str(&cli_views::accounts(
                &changed.affected,
                amounts::now_us(),
                paint,
            ));
        }
        text
    })?;
    if confirm.dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_mapping_allows_separators_in_group_name() {
        let read = |text| {
            let GroupMapping {
                group,
                tenant,
                role,
            } = parse_mapping(text).unwrap();
            [group, tenant, role]
        };
        assert_eq!(read("ml=nlp"), ["ml", "nlp", "member"]);
        assert_eq!(
            read("CN=ML,OU=a:b=nlp:viewer"),
            ["CN=ML,OU=a:b", "nlp", "viewer"]
        );
        assert!(parse_mapping("ml").is_err());
    }

    #[test]
    fn asks_for_consent_except_at_entra() {
        assert_eq!(default_prompt("https://accounts.google.com"), "consent");
        assert_eq!(
            default_prompt("https://login.microsoftonline.us/1a2b/v2.0"),
            ""
        );
    }
}
