//! `platform secrets`: lists, sets and removes the secrets that a tenant's runs can read.

use clap::Subcommand;
use cli_client::{Client, escape};
use cli_output::failure::{Failure, Outcome, read_text};
use cli_output::{Printer, amounts, terminal};
use platform_proto::http::{SecretList, SecretRequest, SecretView, Whoami};
use std::path::{Path, PathBuf};

/// `platform secrets`.
#[derive(Debug, Subcommand)]
pub enum Secrets {
    /// List the names of a tenant's secrets; values are never shown
    List {
        /// Tenant [default: yours]
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
    },
    /// Create or replace a secret
    #[command(after_help = "\
Examples:
  # prompts for the value without echoing it
  platform secrets set HF_TOKEN

  pass show wandb | platform secrets set WANDB_API_KEY
  platform secrets set s3.json --from-file key.json

  # for a script that calls platform.secret(\"HF_TOKEN\")
  platform run --secret HF_TOKEN --tag team=nlp train.py

A run gets its secrets as files in memory, in the folder that PLATFORM_SECRETS names.")]
    Set {
        /// Secret name: letters, digits, `_`, `-`, `.`
        #[arg(value_name = "NAME")]
        name: String,
        /// Tenant whose runs may read it [default: yours]
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        /// Read the value verbatim from a file [default: standard input]
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
    },
    /// Remove a secret; waiting runs that need it will fail
    ///
    /// Runs that already have the secret continue.
    Remove {
        /// Secret name
        #[arg(value_name = "NAME")]
        name: String,
        /// Tenant that owns the secret [default: yours]
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
    },
}

/// Runs a `platform secrets` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Secrets) -> Outcome {
    match command {
        Secrets::List { tenant } => list(client, printer, tenant).await,
        Secrets::Set {
            name,
            tenant,
            from_file,
        } => set(client, printer, &name, tenant, from_file.as_deref()).await,
        Secrets::Remove { name, tenant } => remove(client, printer, &name, tenant).await,
    }
}

/// Returns the API path of a tenant's secrets. Defaults to the caller's tenant.
async fn path(client: &Client, tenant: Option<String>) -> Result<String, Failure> {
    let tenant = match tenant {
        Some(tenant) => tenant,
        None => client.get::<Whoami>("/v1/whoami").await?.tenant,
    };
    Ok(format!("/v1/tenants/{}/secrets", escape(&tenant)))
}

async fn list(client: &Client, printer: &Printer, tenant: Option<String>) -> Outcome {
    let list: SecretList = client.get(&path(client, tenant).await?).await?;
    printer.finish(&list, |paint| {
        cli_views::secrets(&list, amounts::now_us(), paint)
    })
}

async fn set(
    client: &Client,
    printer: &Printer,
    name: &str,
    tenant: Option<String>,
    from_file: Option<&Path>,
) -> Outcome {
    let value = match from_file {
        Some(file) => read_text(file)?,
        None => terminal::read_secret(printer, &format!("value of {name}"))?,
    };
    let path = format!("{}/{}", path(client, tenant).await?, escape(name));
    let request = SecretRequest { value };
    let secret: SecretView = client.put(&path, &request).await?;
    printer.finish(&secret, |_| {
        format!(
            "saved secret {} for tenant {}; {}\n",
            secret.name,
            secret.tenant,
            usage(name)
        )
    })
}

/// Says how a run gets a secret. Data sources read their providers' standard variables without `--secret`.
fn usage(name: &str) -> String {
    let advice = format!("use it with: platform run --secret {name}");
    match name.split_once('_') {
        Some(("AWS" | "AZURE" | "GOOGLE" | "HF", _)) => {
            format!("--data needs no --secret; in your own code, {advice}")
        }
        _ => advice,
    }
}

async fn remove(client: &Client, printer: &Printer, name: &str, tenant: Option<String>) -> Outcome {
    let path = format!("{}/{}", path(client, tenant).await?, escape(name));
    let secret: SecretView = client.delete(&path).await?;
    for deployment in &secret.needed_by {
        printer.note(&format!("warning: deployment {deployment} cannot start or replace replicas until {name} is set again"));
    }
    printer.finish(&secret, |_| {
        format!(
            "removed secret {} from tenant {}\n",
            secret.name, secret.tenant
        )
    })
}
