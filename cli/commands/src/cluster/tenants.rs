//! `platform tenants`: manages tenants (teams that own GPU quota) and their container security exceptions.

use clap::Subcommand;
use cli_client::{Client, escape};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{ExceptionRequest, TenantChange, TenantList, TenantRequest, TenantView};
use platform_spec::Exception;

/// `platform tenants`.
#[derive(Debug, Subcommand)]
pub enum Tenants {
    /// List tenants with their active runs
    List,
    /// Show a tenant and its quotas
    Show {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: String,
    },
    /// Create a tenant
    Create {
        /// Tenant name: lower-case letters, digits, `-`, `_`, `.`
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Parent tenant, whose usage includes this tenant's
        #[arg(long, value_name = "TENANT")]
        parent: Option<String>,
        /// Share of unguaranteed capacity, relative to sibling tenants [default: 1]
        #[arg(long, value_name = "N")]
        weight: Option<u32>,
    },
    /// Change a tenant's parent, weight or reserved cost tags
    #[command(after_help = "\
Examples:
  platform tenants set nlp --parent research
  platform tenants set nlp --weight 3 --dry-run
  platform tenants set nlp --owns team=nlp --owns project=search
  platform tenants set nlp --top")]
    Set {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Parent tenant
        #[arg(long, value_name = "TENANT", required_unless_present_any = ["top", "weight", "owns", "no_owns"])]
        parent: Option<String>,
        /// Make it a top-level tenant
        #[arg(long, conflicts_with = "parent")]
        top: bool,
        /// Share of unguaranteed capacity, relative to sibling tenants
        #[arg(long, value_name = "N")]
        weight: Option<u32>,
        /// Reserve a cost tag for this tenant and those below it; repeatable
        #[arg(long, value_name = "KEY=VALUE", value_parser = tag_text)]
        owns: Vec<String>,
        /// Release a reserved cost tag; repeatable
        #[arg(long, value_name = "KEY=VALUE", value_parser = tag_text)]
        no_owns: Vec<String>,
        /// Show the effect without applying it
        #[arg(long)]
        dry_run: bool,
    },
    /// Grant a security exception to a tenant's new containers
    #[command(after_help = "\
Exceptions:
  writable-root   image files can be changed until the container ends
  host-network    the node's network instead of one of its own
  many-processes  no limit on the number of processes
  infiniband      the node's InfiniBand adapters, for multi-node training

Example:
  platform tenants allow nlp writable-root \\
      --reason \"the simulator writes to its install folder\"")]
    Allow {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Exception to grant
        #[arg(value_name = "EXCEPTION", value_parser = Exception::ALL.map(Exception::as_str), hide_possible_values = true)]
        exception: String,
        /// Reason, for the audit log
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Revoke a security exception
    Disallow {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Exception to revoke
        #[arg(value_name = "EXCEPTION", value_parser = Exception::ALL.map(Exception::as_str))]
        exception: String,
    },
}

fn tag_text(text: &str) -> Result<String, Failure> {
    let (key, value) = cli_client::parse::tag(text)?;
    Ok(format!("{key}={value}"))
}

/// Runs a `platform tenants` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Tenants) -> Outcome {
    match command {
        Tenants::List => list(client, printer).await,
        Tenants::Show { tenant } => show(client, printer, &tenant).await,
        Tenants::Create {
            tenant: name,
            parent,
            weight,
        } => {
            let request = TenantRequest {
                name,
                parent,
                weight,
            };
            create(client, printer, request).await
        }
        Tenants::Set {
            tenant,
            parent,
            top,
            weight,
            owns,
            no_owns,
            dry_run,
        } => {
            let change = TenantChange {
                add_owned_tags: owns,
                remove_owned_tags: no_owns,
                parent,
                top,
                weight,
                dry_run,
            };
            set(client, printer, &tenant, change).await
        }
        Tenants::Allow {
            tenant,
            exception,
            reason,
        } => set_exception(client, printer, &tenant, &exception, Some(reason)).await,
        Tenants::Disallow { tenant, exception } => {
            set_exception(client, printer, &tenant, &exception, None).await
        }
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: TenantList = client.get("/v1/tenants").await?;
    printer.finish(&list, |paint| {
        cli_views::tenants(&list, amounts::now_us(), paint)
    })
}

async fn show(client: &Client, printer: &Printer, tenant: &str) -> Outcome {
    let list: TenantList = client.get("/v1/tenants").await?;
    let found = find(&list, tenant)?;
    printer.finish(found, |paint| cli_views::tenant(found, paint))
}

/// Finds a tenant by name. The error lists the existing tenants.
pub fn find<'a>(list: &'a TenantList, tenant: &str) -> Result<&'a TenantView, Failure> {
    list.tenants
        .iter()
        .find(|found| found.name == tenant)
        .ok_or_else(|| {
            let names: Vec<&str> = list
                .tenants
                .iter()
                .map(|tenant| tenant.name.as_str())
                .collect();
            Failure::not_found(format!("no tenant `{tenant}`"))
                .allowed(names.join(", "))
                .hint(format!("platform tenants create {tenant}"))
        })
}

async fn create(client: &Client, printer: &Printer, request: TenantRequest) -> Outcome {
    let view: TenantView = client.post("/v1/tenants", &request).await?;
    printer.finish(&view, |paint| cli_views::tenant(&view, paint))
}

async fn set(client: &Client, printer: &Printer, tenant: &str, change: TenantChange) -> Outcome {
    let path = format!("/v1/tenants/{}", escape(tenant));
    let view: TenantView = client.put(&path, &change).await?;
    printer.result(&view, |paint| cli_views::tenant(&view, paint))?;
    if change.dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}

/// Grants a tenant a container security exception if `reason` is set, and revokes the exception otherwise.
async fn set_exception(
    client: &Client,
    printer: &Printer,
    tenant: &str,
    exception: &str,
    reason: Option<String>,
) -> Outcome {
    let path = format!(
        "/v1/tenants/{}/exceptions/{}",
        escape(tenant),
        escape(exception)
    );
    let view: TenantView = match reason {
        Some(reason) => {
            let request = ExceptionRequest { reason };
            client.put(&path, &request).await?
        }
        None => client.delete(&path).await?,
    };
    printer.finish(&view, |paint| cli_views::tenant(&view, paint))
}
