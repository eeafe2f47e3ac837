//! `platform tokens`: lists, creates, renews and revokes API tokens.

use clap::{Args, Subcommand};
use cli_client::{Client, escape, parse};
use cli_output::failure::{Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{
    TokenCreated, TokenList, TokenRenewal, TokenRequest, TokenView, Whoami,
};

/// `platform tokens`.
#[derive(Debug, Subcommand)]
pub enum Tokens {
    /// List tokens, without their secrets
    List,
    /// Create a token and print its secret once
    Create(Create),
    /// Give a token a new lifetime; its secret stays the same
    Renew {
        /// Id, as `platform tokens list` shows it
        #[arg(value_name = "ID")]
        id: String,
        /// Lifetime from now [default: 90d]
        #[arg(long = "ttl", value_name = "TIME", value_parser = parse::duration_ms)]
        ttl_ms: Option<u64>,
    },
    /// Revoke a token immediately, with the tokens that depend on it
    Revoke {
        /// Id, as `platform tokens list` shows it
        #[arg(value_name = "ID")]
        id: String,
        /// Show what would be revoked, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// `platform tokens create`.
#[derive(Debug, Args)]
#[command(after_help = "\
A token has at most your rights. It is revoked when you lose access, unless you are a platform administrator.

Examples:
  # for your own scripts
  platform tokens create --quiet > token.txt

  # for a service that calls your model
  platform tokens create --user shop --role viewer --ttl 365d

  # for a CI job or a coding agent
  platform tokens create --user ci --budget 50 --max-gpus 2

  # for a colleague, as an administrator
  platform tokens create --user ada --tenant nlp")]
pub struct Create {
    /// User or service that the token authenticates [default: you]
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Tenant of the token. Defaults to yours, unless a platform administrator gives --user [default: default]
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Role of the token
    #[arg(long, value_name = "ROLE", default_value = "member", value_parser = ["viewer", "member", "tenant-admin", "platform-admin", "auditor", "agent", "gateway", "provisioner"])]
    role: String,
    /// Lifetime [default: 90d]
    #[arg(long = "ttl", value_name = "TIME", value_parser = parse::duration_ms)]
    ttl_ms: Option<u64>,
    /// Total that its runs may cost, in the policy's currency; then they are stopped
    #[arg(long = "budget", value_name = "MONEY", value_parser = parse::money_micro)]
    budget_micro: Option<u64>,
    /// Most GPUs that its runs may hold at once; further runs wait
    #[arg(long = "max-gpus", value_name = "N", value_parser = parse::gpus_milli)]
    max_gpu_milli: Option<u64>,
}

/// Runs a `platform tokens` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Tokens) -> Outcome {
    match command {
        Tokens::List => list(client, printer).await,
        Tokens::Create(args) => create(client, printer, args).await,
        Tokens::Renew { id, ttl_ms } => renew(client, printer, &id, ttl_ms).await,
        Tokens::Revoke { id, dry_run } => revoke(client, printer, &id, dry_run).await,
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: TokenList = client.get("/v1/tokens").await?;
    printer.finish(&list, |paint| {
        cli_views::tokens(&list, amounts::now_us(), paint)
    })
}

fn validity(token: &TokenView) -> String {
    let until = token.expires_us.map(amounts::utc).unwrap_or_default();
    match token.owner.as_ref().filter(|_| token.delegated) {
        Some(owner) => format!("valid until {until}, as long as {owner} has access"),
        None => format!("valid until {until}"),
    }
}

/// Creates a token. Only its secret goes to standard output, so that a script can capture it.
async fn create(client: &Client, printer: &Printer, args: Create) -> Outcome {
    let caller: Whoami = client.get("/v1/whoami").await?;
    let tenant = match args.tenant {
        Some(tenant) => tenant,
        // Use the `default` tenant, as earlier releases did, because administrators' scripts rely on that.
        None if caller.role == "platform-admin" && args.user.is_some() => "default".to_owned(),
        None => caller.tenant,
    };
    let request = TokenRequest {
        user: args.user.unwrap_or(caller.user),
        tenant,
        role: args.role,
        ttl_ms: args.ttl_ms,
        budget_micro: args.budget_micro,
        max_gpu_milli: args.max_gpu_milli,
    };
    let created: TokenCreated = client.post("/v1/tokens", &request).await?;
    let token = &created.token;
    printer.note(&format!(
        "created {} for {} with role {}; save the secret now, it is shown only once:",
        token.id, token.user, token.role
    ));
    printer.result(&created, |_| created.secret.clone())?;
    printer.note(&validity(token));

    if let Some(budget) = &token.budget {
        let amount = amounts::money(budget.amount_micro, &budget.currency);
        printer.note(&format!(
            "its runs are stopped once they have cost {amount}; it cannot deploy to production"
        ));
    }
    if let Some(milli) = token.max_gpu_milli {
        printer.note(&format!("GPU limit: {} at once", amounts::milli(milli)));
    }
    Ok(exit::DONE)
}

async fn renew(client: &Client, printer: &Printer, id: &str, ttl_ms: Option<u64>) -> Outcome {
    let path = format!("/v1/tokens/{}/renew", escape(id));
    let token: TokenView = client.post(&path, &TokenRenewal { ttl_ms }).await?;
    printer.finish(&token, |_| {
        format!("{} of {} is {}", token.id, token.user, validity(&token))
    })
}

async fn revoke(client: &Client, printer: &Printer, id: &str, dry_run: bool) -> Outcome {
    let path = format!("/v1/tokens/{}", escape(id));
    let (token, verb): (TokenView, _) = match dry_run {
        true => (client.get(&path).await?, "would be"),
        false => (client.delete(&path).await?, "is"),
    };
    printer.finish(&token, |_| {
        let mut lines = vec![format!("{} of {} {verb} revoked", token.id, token.user)];
        lines.extend(
            token
                .dependents
                .iter()
                .map(|id| format!("{id} depends on this token and {verb} revoked too")),
        );
        lines.join("\n")
    })
}
