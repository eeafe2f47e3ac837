//! `platform audit verify`: downloads the audit log and verifies its hash chain locally.

use super::chain::ChainVerifier;
use cli_client::{Client, with_query};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_views::audit::{self, AuditVerification};
use platform_proto::http::{AuditPage, ReportWithGaps};

/// Entries per request, which is the server's maximum.
pub const PAGE_SIZE: u32 = 5_000;

/// Recomputes the hash of every audit log entry. Exits with 1 on a mismatch.
pub async fn verify(client: &Client, printer: &Printer) -> Outcome {
    let mut chain = ChainVerifier::default();
    let bar = printer.bar(0, "checking {wide_bar} {pos} of {len} entries");
    let (verdict, missing) = loop {
        let query = [
            ("after", Some(chain.cursor().to_string())),
            ("limit", Some(PAGE_SIZE.to_string())),
        ];
        let response: ReportWithGaps<AuditPage> =
            client.get(&with_query("/v1/audit", &query)).await?;
        let page = response.report;
        let Some(head) = page.head else {
            return Err(Failure::forbidden(
                "verification needs the entire audit log, but you can only read your own entries",
            )
            .allowed("role platform-admin or auditor")
            .hint("see your own entries with: platform audit list"));
        };
        bar.set_length(head.sequence);
        let was_full = page.entries.len() == PAGE_SIZE as usize;
        chain.redacted.extend(page.redacted);
        let verified = chain.verify_page(page.entries);
        bar.set_position(chain.last_sequence());
        let result = verified.and_then(|()| chain.is_complete(&head, was_full));
        if result == Ok(false) {
            continue;
        }
        let verdict = AuditVerification {
            holds: result.is_ok(),
            entries: chain.last_sequence(),
            hash: chain.hash().to_owned(),
            waiting: page.waiting,
            first_misfit: result.err(),
            in_parts: head.in_parts,
        };
        break (verdict, response.missing);
    };
    bar.finish_and_clear();
    if !chain.redacted.is_empty() {
        let count = chain.redacted.len();
        printer.note(&format!(
            "redacted entries, whose content only the server could verify: {count}"
        ));
    }

    let is_valid = verdict.holds;
    let result = ReportWithGaps {
        report: verdict,
        missing,
    };
    printer.report(&result, |_| audit::verdict(&result.report))?;
    Ok(if is_valid { exit::DONE } else { exit::ERROR })
}
