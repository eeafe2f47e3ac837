//! `platform audit verify`: reads the whole chain and judges it here.

use super::chain::Chain;
use cli_client::{Client, with_query};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_views::audit::{self, Verdict};
use platform_proto::http::{AuditPage, FromBooks};

/// Entries that one request asks for: the most that the server gives.
pub const PAGE: u32 = 5_000;

/// Reads every entry; exits with 1 when one does not fit.
pub async fn verify(client: &Client, printer: &Printer) -> Outcome {
    let mut chain = Chain::default();
    let bar = printer.bar(0, "checking {wide_bar} {pos} of {len} entries");
    let (verdict, missing) = loop {
        let query = [
            ("after", Some(chain.after().to_string())),
            ("limit", Some(PAGE.to_string())),
        ];
        let books: FromBooks<AuditPage> = client.get(&with_query("/v1/audit", &query)).await?;
        let page = books.report;
        let Some(head) = page.head else {
            return Err(Failure::forbidden(
                "the chain is checked as a whole, and you are shown only what you did yourself",
            )
            .allowed("role platform-admin")
            .hint("see your own entries with: platform audit list"));
        };
        bar.set_length(head.sequence);
        let was_full = page.entries.len() == PAGE as usize;
        let followed = chain.follow(page.entries);
        bar.set_position(chain.reached());
        let judged = followed.and_then(|()| chain.is_whole(&head, was_full));
        if judged == Ok(false) {
            continue;
        }
        let verdict = Verdict {
            holds: judged.is_ok(),
            entries: chain.reached(),
            hash: chain.hash().to_owned(),
            waiting: page.waiting,
            first_misfit: judged.err(),
            in_parts: head.in_parts,
        };
        break (verdict, books.missing);
    };
    bar.finish_and_clear();
    let holds = verdict.holds;
    let judged = FromBooks {
        report: verdict,
        missing,
    };
    printer.report(&judged, |_| audit::verdict(&judged.report))?;
    Ok(if holds { exit::DONE } else { exit::ERROR })
}
