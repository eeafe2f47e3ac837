//! `platform storage usage`, `quota` and `gc`.

use clap::Args;
use cli_client::{Client, parse};
use cli_output::amounts::{bytes, count};
use cli_output::failure::{Failure, Outcome};
use cli_output::tables::{pairs, table};
use cli_output::{Paint, Printer};
use platform_proto::http::{FileTotal, GcReport, GcRequest, StorageQuota, StorageUsage};
use std::time::Duration;

/// Options of `platform storage usage`.
#[derive(Debug, Args)]
pub struct Usage {
    /// Show only this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
}

/// Arguments of `platform storage quota`.
#[derive(Debug, Args)]
pub struct Quota {
    /// The tenant. Its quota includes the tenants below it
    tenant: String,
    /// A size such as 500G, or `none` to remove the quota
    size: String,
}

/// Options of `platform storage gc`.
#[derive(Debug, Args)]
pub struct Gc {
    /// Show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Keep files that were uploaded or reused within this time. A short time can make uploads in flight fail
    /// [default: 24h]
    #[arg(long, value_name = "DURATION")]
    grace: Option<String>,
    /// Resume collection after a restore or the loss of a database. Deletes the files that only the lost records
    /// refer to
    #[arg(long)]
    accept_lost_records: bool,
}

async fn with_spinner<T>(printer: &Printer, work: impl Future<Output = T>) -> T {
    let bar = printer.bar(0, "{spinner} scanning files and records {elapsed}");
    bar.enable_steady_tick(Duration::from_millis(200));
    let result = work.await;
    bar.finish_and_clear();
    result
}

fn total_text(total: FileTotal) -> String {
    format!(
        "{} in {}",
        bytes(total.bytes),
        count(total.files, "file", "files")
    )
}

pub async fn usage(client: &Client, printer: &Printer, args: Usage) -> Outcome {
    let client = client.without_response_timeout();
    let mut usage: StorageUsage = with_spinner(printer, client.get("/v1/storage/usage")).await?;
    if let Some(tenant) = args.tenant {
        let names = Vec::from_iter(usage.tenants.iter().map(|one| one.tenant.as_str()));
        if !names.contains(&tenant.as_str()) {
            return Err(Failure::not_found(format!("tenant {tenant:?} not found"))
                .allowed(names.join(", ")));
        }
        usage.tenants.retain(|one| one.tenant == tenant);
        (usage.stored, usage.unreferenced) = (None, None);
    }
    if let Some(warning) = &usage.warning {
        printer.stderr_line(&format!("warning: the figures may be too low: {warning}"));
    }
    printer.finish(&usage, |paint| usage_text(&usage, paint))
}

fn usage_text(usage: &StorageUsage, paint: Paint) -> String {
    let mut rows = Vec::new();
    for tenant in &usage.tenants {
        let quota = match tenant.quota_bytes {
            Some(quota) if tenant.used_bytes >= quota => format!("{} (full)", bytes(quota)),
            Some(quota) => bytes(quota),
            None => "none".to_owned(),
        };
        let mut row = |kind: &str, files: String, size: u64, quota: String| {
            rows.push(vec![
                tenant.tenant.clone(),
                kind.to_owned(),
                files,
                bytes(size),
                quota,
            ]);
        };
        let mut below_bytes = tenant.used_bytes;
        for (kind, total) in &tenant.kinds {
            row(kind, total.files.to_string(), total.bytes, String::new());
            below_bytes = below_bytes.saturating_sub(total.bytes);
        }
        if below_bytes > 0 {
            row("tenants below", String::new(), below_bytes, String::new());
        }
        row("total", String::new(), tenant.used_bytes, quota);
    }
    let mut text = table(&["TENANT", "KIND", "FILES", "SIZE", "QUOTA"], rows, paint);
    if let Some((stored, unreferenced)) = usage.stored.zip(usage.unreferenced) {
        text.push('\n');
        text += &pairs(&[
            ("stored", total_text(stored)),
            ("unreferenced", total_text(unreferenced)),
        ]);
    }
    text
}

pub async fn quota(client: &Client, printer: &Printer, args: Quota) -> Outcome {
    let quota_bytes = match args.size.as_str() {
        "none" => None,
        size => Some(
            parse::size_bytes(size)
                .map_err(|failure| failure.allowed("a size such as 500G, or none"))?,
        ),
    };
    let request = StorageQuota {
        tenant: args.tenant,
        quota_bytes,
    };
    let set: StorageQuota = client.put("/v1/storage/quotas", &request).await?;
    printer.finish(&set, |_| match set.quota_bytes {
        Some(quota) => format!("tenant {} may store {}\n", set.tenant, bytes(quota)),
        None => format!("tenant {} has no storage quota\n", set.tenant),
    })
}

pub async fn gc(client: &Client, printer: &Printer, args: Gc) -> Outcome {
    let request = GcRequest {
        dry_run: args.dry_run,
        grace_ms: args
            .grace
            .as_deref()
            .map(parse::duration_or_zero_ms)
            .transpose()?,
        accept_lost_records: args.accept_lost_records,
    };
    let client = client.without_response_timeout();
    let report: GcReport = with_spinner(printer, client.post("/v1/storage/gc", &request)).await?;
    let mut fields = vec![
        (
            if report.dry_run {
                "would delete"
            } else {
                "deleted"
            },
            total_text(report.deleted),
        ),
        ("referenced", total_text(report.referenced)),
    ];
    for (label, total) in [
        ("kept for the grace period (--grace)", report.recent),
        ("kept for unfinished runs", report.in_use),
        ("left to the next collection", report.deferred),
    ] {
        if total.files > 0 {
            fields.push((label, total_text(total)));
        }
    }
    for id in &report.pending_coordinators {
        printer.note(&format!(
            "coordinator {id} did not respond; it deletes its copies when it is back"
        ));
    }
    printer.finish(&report, |_| pairs(&fields))
}
