//! Renders friction reports (where users get stuck), help requests, onboarding buddies and the calendar.

use crate::explanation;
use cli_output::Paint;
use cli_output::amounts::{ago, count};
use cli_output::escapes::EscapeFilter;
use cli_output::tables::{indented, pairs, plain, ranked_table, table};
use coordinator_reports::friction::{FrictionCluster, FrictionCount, FrictionReport};
use platform_proto::http::{BuddyList, CalendarKind, CalendarView, HelpView};
use platform_spec::{Zone, duration};

/// Maximum commands and next steps listed for each group of similar events in the friction report.
const MAX_NAMES: usize = 4;
const QUESTION_PREVIEW_CHARS: usize = 60;

/// Renders `platform friction`. `period` is a phrase such as "this month".
pub fn friction(
    report: &FrictionReport,
    zone: &Zone,
    period: &str,
    names: bool,
    paint: Paint,
) -> String {
    let mut text = format!(
        "Friction from {} to {}\n",
        zone.text(report.since_us),
        zone.text(report.until_us)
    );
    if !report.counting {
        text.push_str("friction recording is off; enable it with: platform friction on\n");
    }
    if report.clusters.is_empty() {
        text.push_str("no events recorded\n");
    }
    for cluster in &report.clusters {
        let people = count(cluster.people.len() as u64, "person", "people");
        let headline = paint.bold(&format!("{people} {period} {}", cluster.words));
        text.push_str(&format!(
            "\n{headline} ({})\n",
            count(cluster.times, "time", "times")
        ));
        text.push_str(&indented(&details(cluster, names)));
    }
    text
}

fn details(cluster: &FrictionCluster, names: bool) -> String {
    let listed = |counts: &[FrictionCount]| {
        let named = counts.iter().take(MAX_NAMES);
        let mut parts: Vec<String> = named
            .map(|one| format!("{} ({})", one.name, one.count))
            .collect();
        let others: u64 = counts.iter().skip(MAX_NAMES).map(|one| one.count).sum();
        parts.extend((others > 0).then(|| format!("others ({others})")));
        parts
    };
    let mut next = listed(&cluster.next);
    next.extend((!cluster.stuck.is_empty()).then(|| format!("nothing ({})", cluster.stuck.len())));
    let elapsed = cluster.median_us.zip(cluster.longest_us);
    let elapsed = elapsed.map(|(median_us, longest_us)| {
        format!(
            "{} (median), {} (longest)",
            duration(median_us),
            duration(longest_us)
        )
    });
    let named = |people: &[String]| {
        if names {
            people.join(", ")
        } else {
            String::new()
        }
    };
    pairs(&[
        ("command", listed(&cluster.commands).join(", ")),
        ("did next", next.join(", ")),
        ("after", elapsed.unwrap_or_default()),
        ("people", named(&cluster.people)),
        ("stuck", named(&cluster.stuck)),
    ])
}

/// Strips terminal control sequences from user-supplied text.
fn sanitize(text: &str) -> String {
    let text = EscapeFilter::new(false).push(text.as_bytes());
    String::from_utf8_lossy(&text)
        .lines()
        .map(|line| plain(line) + "\n")
        .collect()
}

/// Renders `platform help show`.
pub fn help_request(request: &HelpView, now_us: u64, paint: Paint) -> String {
    let closed = request.closed.as_ref();
    let state = closed.map_or("open".to_owned(), |closed| {
        format!("closed by {} {}", closed.by, ago(closed.at_us, now_us))
    });
    let run = request.run.as_ref();
    let mut text = pairs(&[
        (
            "request",
            if request.id > 0 {
                format!("{}, {state}", request.id)
            } else {
                String::new()
            },
        ),
        (
            "from",
            format!(
                "{} of {}, {}",
                request.user,
                request.tenant,
                ago(request.asked_us, now_us)
            ),
        ),
        ("question", sanitize(&request.question)),
        (
            "answer",
            closed
                .and_then(|closed| closed.answer.as_deref())
                .map(sanitize)
                .unwrap_or_default(),
        ),
        (
            "run",
            run.map(|run| format!("{} ({})", run.explanation.run, plain(&run.name)))
                .unwrap_or_default(),
        ),
    ]);
    if let Some(run) = run {
        text.push_str(&format!(
            "\n{}\n",
            explanation(&run.explanation, request.asked_us, paint)
        ));
        text.push_str(&match &run.log_error {
            Some(error) => format!("failed to read the run's log: {}\n", plain(error)),
            None if run.log.is_empty() => "the run's log was empty\n".to_owned(),
            None => format!(
                "{}\n{}",
                paint.bold("last log lines:"),
                indented(&sanitize(&run.log))
            ),
        });
    }
    text
}

/// Renders `platform help list`.
pub fn help_requests(requests: &[HelpView], now_us: u64, paint: Paint) -> String {
    if requests.is_empty() {
        return "no requests\n".to_owned();
    }
    let row = |request: &HelpView| {
        let mut question = plain(&request.question);
        if let Some((cut, _)) = question.char_indices().nth(QUESTION_PREVIEW_CHARS) {
            question.replace_range(cut.., "…");
        }
        vec![
            request.id.to_string(),
            request
                .closed
                .as_ref()
                .map_or("open", |_| "closed")
                .to_owned(),
            request.user.clone(),
            ago(request.asked_us, now_us),
            request
                .run
                .as_ref()
                .map(|run| run.explanation.run.clone())
                .unwrap_or_default(),
            question,
        ]
    };
    ranked_table(
        &[
            ("id", 0),
            ("state", 2),
            ("user", 3),
            ("created", 5),
            ("run", 4),
            ("question", 1),
        ],
        requests.iter().map(row).collect(),
        paint,
    )
}

/// Renders `platform people buddy`.
pub fn buddies(list: &BuddyList, now_us: u64, paint: Paint) -> String {
    let rows = list.buddies.iter().map(|pair| {
        vec![
            pair.user.to_string(),
            pair.buddy.to_string(),
            ago(pair.since_us, now_us),
        ]
    });
    let text = match list.buddies.is_empty() {
        true => "no buddies\n".to_owned(),
        false => table(&["user", "buddy", "paired"], rows.collect(), paint),
    };
    text + &pairs(&[
        ("volunteers:", list.volunteers.join(", ")),
        ("waiting for a buddy:", list.waiting.join(", ")),
    ])
}

/// Renders `platform calendar list`.
pub fn calendar(events: &[CalendarView], paint: Paint) -> String {
    if events.is_empty() {
        return "no events\n".to_owned();
    }
    let row = |event: &CalendarView| {
        let entry = &event.entry;
        let until = entry
            .until
            .as_ref()
            .map(|until| format!(" until {until}"))
            .unwrap_or_default();
        vec![
            event.id.to_string(),
            event.next.clone().unwrap_or_else(|| "over".to_owned()),
            entry.kind.as_str().to_owned(),
            plain(&entry.title),
            plain(entry.place.as_deref().unwrap_or_default()),
            entry
                .repeat
                .map(|repeat| format!("{}{until}", repeat.as_str()))
                .unwrap_or_default(),
        ]
    };
    ranked_table(
        &[
            ("id", 0),
            ("next", 2),
            ("kind", 4),
            ("title", 1),
            ("place", 3),
            ("repeats", 5),
        ],
        events.iter().map(row).collect(),
        paint,
    )
}

/// Renders the announcement of a calendar event that `platform run` prints at the end.
pub fn calendar_notice(event: &CalendarView, paint: Paint) -> String {
    let entry = &event.entry;
    let time = event
        .next
        .as_deref()
        .filter(|_| entry.kind != CalendarKind::Tip);
    let details: Vec<&str> = time.into_iter().chain(entry.place.as_deref()).collect();
    let details = if details.is_empty() {
        String::new()
    } else {
        format!(" ({})", details.join(", "))
    };
    let kind = paint.bold(&format!("{}:", entry.kind.as_str().replace('-', " ")));
    format!("{kind} {}", plain(&format!("{}{details}", entry.title)))
}
