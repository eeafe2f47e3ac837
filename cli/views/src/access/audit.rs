//! Renders the audit log as text, CSV and JSON Lines.

use cli_output::failure::Failure;
use cli_output::tables::{csv_cell, pairs, plain, ranked_table};
use cli_output::{Paint, amounts};
use platform_proto::http::{AuditEntry, AuditPage};
use serde::Serialize;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt;

/// An audit entry that breaks the hash chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChainBreak {
    pub sequence: u64,
    pub why: String,
}

/// Result of verifying the audit log.
#[derive(Debug, Serialize)]
pub struct AuditVerification {
    /// Whether the hash chain is intact and ends at the cluster's latest hash.
    pub holds: bool,
    pub entries: u64,
    pub hash: String,
    /// Number of entries not yet written to the database, and therefore not verified.
    pub waiting: u64,
    /// First entry that failed verification.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_misfit: Option<ChainBreak>,
    /// Whether each coordinator has its own database, which holds only the entries written while it was the leader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_parts: bool,
}

/// Maximum width of the detail column. An entry's detail can be as long as an entire policy.
const MAX_DETAIL_CHARS: usize = 100;

/// Renders `platform audit list`.
pub fn entries(page: &AuditPage, is_full: bool, paint: Paint) -> String {
    let mut text = match page.entries.is_empty() {
        true => "no matching audit entries\n".to_owned(),
        false => {
            let rows = page.entries.iter().map(row).collect();
            let heading = [
                ("entry", 0),
                ("when", 3),
                ("actor", 2),
                ("action", 1),
                ("subject", 4),
                ("detail", 5),
            ];
            ranked_table(&heading, rows, paint)
        }
    };
    if page.waiting > 0 {
        text.push_str(&waiting(page.waiting));
        text.push('\n');
    }
    if let Some(last) = page.entries.last().filter(|_| is_full) {
        text.push_str(&format!(
            "older: platform audit list --before {}\n",
            last.sequence
        ));
    }
    text
}

/// Formats the number of entries that are not yet in the database.
pub fn waiting(count: u64) -> String {
    match count {
        1 => "1 entry is not yet in the database".to_owned(),
        count => format!("{count} entries are not yet in the database"),
    }
}

fn row(entry: &AuditEntry) -> Vec<String> {
    let text = format_detail(&entry.detail);
    let mut detail: String = text.chars().take(MAX_DETAIL_CHARS).collect();
    if detail.len() < text.len() {
        detail.push('…');
    }
    vec![
        entry.sequence.to_string(),
        amounts::utc_timestamp(entry.at_us),
        plain(&entry.actor),
        plain(&entry.action),
        plain(&entry.subject),
        plain(&detail),
    ]
}

/// Formats an entry's JSON detail as `key=value` pairs, such as `replicas=2→3`. Plain text is returned unchanged.
fn format_detail(detail: &str) -> Cow<'_, str> {
    let Ok(DetailFields(values)) = serde_json::from_str(detail) else {
        return Cow::Borrowed(detail);
    };
    let fields = values.iter().map(|(name, value)| match value {
        Value::Object(change) if change.len() == 2 => {
            match (change.get("from"), change.get("to")) {
                (Some(from), Some(to)) => format!("{name}={from}→{to}"),
                _ => format!("{name}={value}"),
            }
        }
        value => format!("{name}={value}"),
    });
    Cow::Owned(fields.collect::<Vec<_>>().join(" "))
}

/// The fields of a JSON detail, in their original order.
struct DetailFields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for DetailFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FieldsVisitor;
        impl<'de> Visitor<'de> for FieldsVisitor {
            type Value = DetailFields;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<DetailFields, A::Error> {
                let mut values = Vec::new();
                while let Some(value) = map.next_entry()? {
                    values.push(value);
                }
                Ok(DetailFields(values))
            }
        }
        deserializer.deserialize_map(FieldsVisitor)
    }
}

pub const CSV_HEADER: &str = "entry,at,at_us,actor,action,subject,detail,previous,hash\r\n";

pub fn csv_rows(entries: &[AuditEntry]) -> String {
    let row = |entry: &AuditEntry| {
        let at = i64::try_from(entry.at_us).ok();
        let at = at.and_then(|us| jiff::Timestamp::from_microsecond(us).ok());
        let cells = [
            &entry.actor,
            &entry.action,
            &entry.subject,
            &entry.detail,
            &entry.previous,
            &entry.hash,
        ];
        format!(
            "{},{},{},{}\r\n",
            entry.sequence,
            at.map(|at| at.to_string()).unwrap_or_default(),
            entry.at_us,
            cells.map(|cell| csv_cell(cell)).join(",")
        )
    };
    entries.iter().map(row).collect()
}

pub fn json_lines(entries: &[AuditEntry]) -> Result<String, Failure> {
    let mut lines = String::new();
    for entry in entries {
        let line =
            serde_json::to_string(entry).map_err(|error| Failure::error(error.to_string()))?;
        lines.push_str(&line);
        lines.push('\n');
    }
    Ok(lines)
}

/// Renders `platform audit verify`.
pub fn verdict(verdict: &AuditVerification) -> String {
    let waiting = match verdict.waiting {
        0 => String::new(),
        count => waiting(count),
    };
    let Some(chain_break) = &verdict.first_misfit else {
        return pairs(&[
            ("chain", "intact".to_owned()),
            ("entries", verdict.entries.to_string()),
            ("last hash", plain(&verdict.hash)),
            ("pending", waiting),
        ]);
    };
    let in_parts = match verdict.in_parts {
        true => {
            "the coordinators have no common database, so each has only the entries from its time as leader: \
             configure one with --database"
        }
        false => "",
    };
    pairs(&[
        ("chain", "broken".to_owned()),
        ("at entry", chain_break.sequence.to_string()),
        ("reason", plain(&chain_break.why)),
        ("hint", in_parts.to_owned()),
        ("verified", format!("{} entries", verdict.entries)),
        ("pending", waiting),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(sequence: u64, detail: &str) -> AuditEntry {
        AuditEntry {
            sequence,
            at_us: 1_795_428_000_000_000,
            actor: "user:ana".to_owned(),
            action: "node.cordon".to_owned(),
            subject: "node-1".to_owned(),
            detail: detail.to_owned(),
            previous: "ab".to_owned(),
            hash: "cd".to_owned(),
        }
    }

    #[test]
    fn table_strips_escapes_truncates_details_and_reports_gaps() {
        let page = AuditPage {
            redacted: Vec::new(),
            entries: vec![entry(8, "reason=\"\u{1b}[2J\""), entry(7, &"é".repeat(300))],
            waiting: 2,
            head: None,
        };
        let text = entries(&page, true, Paint::default());
        insta::assert_snapshot!(text);
        let none = AuditPage {
            redacted: Vec::new(),
            entries: Vec::new(),
            waiting: 0,
            head: None,
        };
        assert_eq!(
            entries(&none, false, Paint::default()),
            "no matching audit entries\n"
        );
    }

    #[test]
    fn formats_detail_fields_in_original_order() {
        let detail = r#"{"reason":"a \"fan\"","grace_ms":60000,"serving.replicas":{"from":2,"to":3},"tags":{"team":"nlp"}}"#;
        assert_eq!(
            format_detail(detail),
            r#"reason="a \"fan\"" grace_ms=60000 serving.replicas=2→3 tags={"team":"nlp"}"#
        );
        assert_eq!(format_detail("reason=\"a fan\""), "reason=\"a fan\"");
        assert_eq!(format_detail(""), "");
    }

    #[test]
    fn csv_quotes_details_with_commas() {
        let text = csv_rows(&[entry(7, "a, \"b\"\nc")]);
        insta::assert_snapshot!(text.replace("\r\n", "\n"));
    }

    #[test]
    fn verification_shows_where_hash_chain_breaks() {
        let whole = AuditVerification {
            holds: true,
            entries: 12,
            hash: "ab".repeat(32),
            waiting: 1,
            first_misfit: None,
            in_parts: false,
        };
        insta::assert_snapshot!(verdict(&whole));
        let broken = AuditVerification {
            holds: false,
            entries: 4,
            first_misfit: Some(ChainBreak {
                sequence: 5,
                why: "it is missing".to_owned(),
            }),
            in_parts: true,
            ..whole
        };
        insta::assert_snapshot!(verdict(&broken));
    }
}
