//! `platform whoami`, `platform login` and `platform logout`.

use super::invitation::InvitationLink;
use super::sso_login;
use clap::Args;
use cli_client::config::{self, ClientFile, Endpoint};
use cli_client::{Client, Global, Proxy, escape, fetch_ca_certificate};
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_output::{Printer, terminal};
use platform_proto::http::{
    InvitationAnswer, LoginProgress, SSO_CLI_TOKEN_PREFIX, SignOnOffer, TokenCreated, TokenView,
    Whoami, credential_in, split_credential,
};
use serde_json::json;
use std::io::IsTerminal as _;

const LOGIN_EXAMPLES: &str = "\
Examples:
  # with an invitation link
  platform login 'https://one:7477/#invitation=…'

  # with single sign-on if configured; otherwise prompts for a token
  platform login --url http://127.0.0.1:7477

  # on a machine without a browser
  platform login --device

  platform login --url https://one:7477,https://two:7477 --ca-fingerprint SHA256
  platform login --url http://127.0.0.1:7477 --token-file token.txt";

/// Placeholder token for routes that need no authentication.
const NO_TOKEN: &str = "none";

/// `platform login`.
#[derive(Debug, Args)]
#[command(after_help = LOGIN_EXAMPLES)]
pub struct Login {
    /// Invitation link from `platform invite`
    #[arg(value_name = "LINK", conflicts_with = "authority")]
    pub link: Option<String>,
    /// User name to register with an invitation [default: your name on this machine]
    #[arg(long, value_name = "USER", requires = "link")]
    pub user: Option<String>,
    /// SHA-256 fingerprint of the cluster CA to trust, as printed by `platform cluster status`
    #[arg(
        long = "ca-fingerprint",
        alias = "authority",
        value_name = "FINGERPRINT"
    )]
    pub authority: Option<String>,
    /// Use single sign-on in a local browser [default on a terminal, if the platform has a provider]
    #[arg(long, conflicts_with_all = ["link", "device"])]
    pub browser: bool,
    /// Use single sign-on with a code that you confirm on any device [default without a display]
    #[arg(long, conflicts_with = "link")]
    pub device: bool,
    /// Tenant in which later commands act, if you belong to several [default: your home tenant]
    #[arg(long, value_name = "TENANT", conflicts_with = "link")]
    pub tenant: Option<String>,
}

pub async fn whoami(client: &Client, printer: &Printer) -> Outcome {
    let whoami: Whoami = client.get("/v1/whoami").await?;
    printer.finish(&whoami, |_| cli_views::whoami(&whoami, client.url()))
}

/// Obtains a token and saves it in `client.json`.
pub async fn login(global: &Global, printer: &Printer, args: Login) -> Outcome {
    if let Some(link) = &args.link {
        let endpoint = accept_invitation(&InvitationLink::parse(link)?, args.user).await?;
        return verify_and_save(printer, endpoint).await;
    }
    let saved = config::read_client_file(&config::home()?).ok().flatten();
    let saved_url = saved.as_ref().map(|file| file.url.clone());
    let url = global.url.clone().or(saved_url).ok_or_else(|| {
        Failure::usage("no --url was given, and no server URL is saved")
            .hint("platform login --url URL")
    })?;
    let mut endpoint: Endpoint = config::endpoint(Some(&url), Some(NO_TOKEN), None)?;
    let saved = saved.filter(|file| file.url == endpoint.url);
    endpoint.ca_pem = match &args.authority {
        Some(fingerprint) => {
            Some(fetch_ca_certificate(&endpoint.url, fingerprint, Proxy::from_env()).await?)
        }
        None => saved.as_ref().and_then(|file| file.authority.clone()),
    };
    let in_tenant = |token: &str| match &args.tenant {
        Some(tenant) => credential_in(token, tenant),
        None => token.to_owned(),
    };

    // A token survives a restore and a rotation of the CA, and the user may have no other copy of it.
    let would_prompt =
        global.token.is_none() && !args.browser && !args.device && std::io::stdin().is_terminal();
    if let Some(file) = saved
        .as_ref()
        .filter(|file| would_prompt && (file.authority != endpoint.ca_pem || args.tenant.is_some()))
    {
        let with_saved_token = Endpoint {
            token: in_tenant(&file.token),
            ..endpoint.clone()
        };
        match verify_and_save(printer, with_saved_token).await {
            Err(failure) if failure.body.code == "unauthenticated" => {}
            outcome => return outcome,
        }
    }
    let token = get_token(global, printer, &args, &Client::new(endpoint.clone())?).await?;
    // A script that pipes in no token only switches the tenant.
    let token = match saved {
        Some(file) if token.trim().is_empty() && args.tenant.is_some() => file.token,
        _ => token,
    };
    endpoint.token = config::endpoint(Some(&url), Some(&in_tenant(token.trim())), None)?.token;
    verify_and_save(printer, endpoint).await
}

/// Gets a token from the SSO provider, a flag or standard input.
async fn get_token(
    global: &Global,
    printer: &Printer,
    args: &Login,
    client: &Client,
) -> Result<String, Failure> {
    if !args.browser && !args.device {
        if let Some(token) = &global.token {
            return Ok(token.clone());
        }
        // Read a token from piped input even if SSO is configured, so that scripts can log in.
        if !std::io::stdin().is_terminal() || !has_provider(client).await? {
            return terminal::read_secret(printer, "token (from `platform tokens create`)");
        }
    }
    sso_login::run::<LoginProgress>(client, printer, args.browser, args.device).await
}

async fn has_provider(client: &Client) -> Result<bool, Failure> {
    match client.get::<SignOnOffer>("/v1/sign-on").await {
        Ok(offer) => Ok(offer.start_url.is_some()),
        // Treat this as "no SSO": coordinators that predate SSO reject the route as unauthenticated.
        Err(failure) if failure.body.code == "unauthenticated" => Ok(false),
        Err(failure) => Err(failure),
    }
}

async fn accept_invitation(
    link: &InvitationLink,
    user: Option<String>,
) -> Result<Endpoint, Failure> {
    let user = user.or_else(|| std::env::var(platform_portable::os::USER_VARIABLE).ok());
    let user = user.ok_or_else(|| {
        Failure::usage("cannot determine your user name: USER is not set").hint("add --user NAME")
    })?;
    let ca_pem = match &link.ca_fingerprint {
        Some(fingerprint) => {
            Some(fetch_ca_certificate(&link.url, fingerprint, Proxy::from_env()).await?)
        }
        None => None,
    };
    let endpoint = Endpoint {
        url: link.url.clone(),
        token: link.secret.clone(),
        ca_pem,
    };
    let request = InvitationAnswer {
        invitation: link.secret.clone(),
        user,
    };
    let client = Client::new(endpoint.clone())?;
    let accepted = client.post("/v1/invitations/accept", &request);
    let TokenCreated { secret, .. } = accepted.await?;
    Ok(Endpoint {
        token: secret,
        ..endpoint
    })
}

async fn verify_and_save(printer: &Printer, endpoint: Endpoint) -> Outcome {
    let client = Client::new(endpoint.clone())?;
    let whoami: Whoami = match client.post("/v1/login", &json!({})).await {
        // Older coordinators lack `/v1/login`, so check the token with `/v1/whoami`.
        Err(Failure {
            exit: exit::NOT_FOUND,
            ..
        }) => client.get("/v1/whoami").await?,
        response => response?,
    };
    let path = config::write_client_file(
        &config::home()?,
        &ClientFile {
            url: endpoint.url.clone(),
            token: endpoint.token,
            authority: endpoint.ca_pem,
        },
    )?;
    printer.result(&whoami, |_| cli_views::whoami(&whoami, &endpoint.url))?;
    printer.note(&format!("credentials saved in {}", path.display()));
    if whoami.role == "auditor" {
        printer.note("to see the costs of all tenants, run: platform cost --by tenant");
    } else {
        printer.note("to train and deploy a first model, run: platform start");
    }
    Ok(exit::DONE)
}

pub async fn logout(printer: &Printer) -> Outcome {
    let saved = config::read_client_file(&config::home()?).ok().flatten();
    // Revoke only SSO tokens, which the platform would otherwise keep renewing. Other tokens may be in use elsewhere.
    if let Some(file) = saved.filter(|file| file.token.starts_with(SSO_CLI_TOKEN_PREFIX))
        && let Err(failure) = revoke_saved_token(file).await
        && failure.body.code != "unauthenticated"
    {
        printer.stderr_line(&format!(
            "warning: the token was not revoked: {}",
            failure.body.message
        ));
    }
    let path = config::client_file(&config::home()?);
    match std::fs::remove_file(&path) {
        Ok(()) => printer.note(&format!("removed the token saved in {}", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => printer.note("not logged in"),
        Err(error) => return Err(on_path("remove", &path)(error)),
    }
    if printer.json {
        printer.document(&serde_json::json!({}))?;
    }
    Ok(exit::DONE)
}

async fn revoke_saved_token(file: ClientFile) -> Result<TokenView, Failure> {
    // The person may have left the tenant that they chose at login.
    let token = split_credential(&file.token).0.to_owned();
    let client = Client::new(config::endpoint(None, Some(&token), Some(file))?)?;
    let whoami: Whoami = client.get("/v1/whoami").await?;
    client
        .delete(&format!("/v1/tokens/{}", escape(&whoami.token)))
        .await
}
