//! Renders the engineer directory and the notes of the adoption report.

use cli_output::Paint;
use cli_output::amounts::{gpu_hours, utc_timestamp};
use cli_output::tables::{pairs, plain, ranked_table};
use platform_proto::http::{
    AccessRevoked, NoteKind, NoteList, NoteView, PeopleImported, PersonList, PersonRecord,
    PersonView, StayView, TokenList, TokenView,
};

/// Maximum names listed per category of an import result. `--json` lists all of them.
const MAX_NAMES: usize = 30;

fn optional(text: Option<&String>) -> String {
    text.map(|text| plain(text)).unwrap_or_default()
}

fn active_periods(person: &PersonView) -> String {
    let period = |period: &StayView| match (&period.joined, &period.left) {
        (None, None) => "always".to_owned(),
        (Some(joined), None) => format!("from {joined}"),
        (None, Some(left)) => format!("until {left}"),
        (Some(joined), Some(left)) => format!("{joined} to {left}"),
    };
    match person.stays.as_slice() {
        [] => "never".to_owned(),
        some => some.iter().map(period).collect::<Vec<_>>().join(", "),
    }
}

/// Renders `platform people list`.
pub fn people(list: &PersonList, paint: Paint) -> String {
    if list.people.is_empty() {
        return "no engineers; add them with: platform people import people.csv\n".to_owned();
    }
    let rows = list.people.iter().map(|person| {
        vec![
            person.user.clone(),
            optional(person.name.as_ref()),
            optional(person.team.as_ref()),
            plain(&person.os_users.join(" ")),
            person.sources.join(", "),
            active_periods(person),
        ]
    });
    let heading = [
        ("user", 0),
        ("name", 1),
        ("team", 2),
        ("OS users", 4),
        ("source", 5),
        ("counted", 3),
    ];
    ranked_table(&heading, rows.collect(), paint)
}

/// Renders `platform people remove --revoke-access`.
pub fn access_revoked(revoked: &AccessRevoked, now_us: u64, paint: Paint) -> String {
    let table = |tokens: &[TokenView]| match tokens {
        [] => String::new(),
        _ => crate::tokens(
            &TokenList {
                tokens: tokens.to_vec(),
            },
            now_us,
            paint,
        ),
    };
    let (result, verb) = match revoked.dry_run {
        true => ("would lose access; nothing was changed", "would be"),
        false if !revoked.open_invitations.is_empty() => ("was removed, but can rejoin", "are"),
        false => ("no longer has access", "are"),
    };
    let mut parts = vec![format!("{} of {} {result}\n", revoked.user, revoked.tenant)];
    for (heading, body) in [
        (
            format!("These tokens, sessions and invitations {verb} revoked"),
            table(&revoked.tokens),
        ),
        (
            format!("These schedules {verb} paused until somebody takes them over"),
            revoked.schedules.join("\n"),
        ),
        (
            "These tokens originate from this user and stay valid; check who holds each".to_owned(),
            table(&revoked.remaining_tokens),
        ),
        (
            "The user can join again under another name with any of these invitations.\n\
             Revoke any that the user may have seen, with `platform tokens revoke ID`"
                .to_owned(),
            table(&revoked.open_invitations),
        ),
        (
            "These runs continue until they end or you cancel them".to_owned(),
            revoked.remaining_runs.join(" "),
        ),
    ] {
        if !body.is_empty() {
            parts.push(format!("{heading}:\n{}\n", body.trim_end()));
        }
    }
    if revoked.single_sign_on {
        parts.push(
            "Disable the user at the SSO provider too, or they can log in again.\n".to_owned(),
        );
    }
    parts.join("\n")
}

/// Renders `platform people show`.
pub fn person_record(record: &PersonRecord) -> String {
    let person = &record.person;
    let when = |at_us: Option<u64>| at_us.map_or_else(|| "none".to_owned(), utc_timestamp);
    let outside = gpu_hours(record.off_platform_gpu_us);
    let friction = record.friction.iter().map(|event| {
        let what = plain(&format!("{}: {}", event.command, event.cause));
        format!("{}  {what}\n", utc_timestamp(event.at_us))
    });
    pairs(&[
        ("user", person.user.clone()),
        ("name", optional(person.name.as_ref())),
        ("e-mail", optional(person.email.as_ref())),
        ("team", optional(person.team.as_ref())),
        ("groups", plain(&person.groups.join(", "))),
        ("OS users", plain(&person.os_users.join(" "))),
        ("source", person.sources.join(", ")),
        ("counted as engineer", active_periods(person)),
        ("first login", when(record.first_login_us)),
        ("first deployment", when(record.first_deployment_us)),
        ("last use", when(record.last_use_us)),
        (
            "outside the platform",
            format!("{outside} GPU hours in the last four weeks"),
        ),
        ("friction", friction.collect()),
    ])
}

/// Renders `platform people import` for a file with `rows` people.
pub fn people_imported(imported: &PeopleImported, rows: usize) -> String {
    let names = |users: &[String]| match users.len() {
        0 => String::new(),
        count @ ..=MAX_NAMES => format!("{count}: {}", users.join(", ")),
        count => format!("{count}: {}, ...", users[..MAX_NAMES].join(", ")),
    };
    let changes = pairs(&[
        ("in the file", rows.to_string()),
        ("added", names(&imported.added)),
        ("changed", names(&imported.changed)),
        ("left", names(&imported.left)),
    ]);
    let is_unchanged = [&imported.added, &imported.changed, &imported.left]
        .iter()
        .all(|users| users.is_empty());
    let effect = match imported {
        _ if is_unchanged => "the people directory is already up to date",
        PeopleImported { dry_run: true, .. } => "dry run: nothing was changed",
        PeopleImported { first: true, .. } => "this first import also applies to past weeks",
        _ => "changes apply from now on; past weeks are unchanged",
    };
    format!("{changes}{effect}\n")
}

fn kind(note: &NoteView) -> &'static str {
    match note.kind {
        NoteKind::Deployment => "deployment",
        NoteKind::Experiment => "experiment",
        NoteKind::Help => "help request",
    }
}

/// Formats a note as `note 3: 2 deployments on 2026-11-20`.
pub fn adoption_note(note: &NoteView) -> String {
    let plural = if note.count == 1 { "" } else { "s" };
    format!(
        "note {}: {} {}{plural} on {}\n",
        note.number,
        note.count,
        kind(note),
        note.date
    )
}

/// Renders `platform adoption note list`.
pub fn adoption_notes(list: &NoteList, paint: Paint) -> String {
    if list.notes.is_empty() {
        return "no notes\n".to_owned();
    }
    let rows = list.notes.iter().map(|note| {
        vec![
            note.number.to_string(),
            note.date.clone(),
            kind(note).to_owned(),
            note.count.to_string(),
            note.by.clone(),
            plain(&note.text),
        ]
    });
    ranked_table(
        &[
            ("note", 0),
            ("date", 2),
            ("kind", 1),
            ("count", 3),
            ("by", 5),
            ("text", 4),
        ],
        rows.collect(),
        paint,
    )
}
