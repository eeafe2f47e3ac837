//! Renders reservations.

use cli_output::Paint;
use cli_output::amounts::count;
use cli_output::tables::{pairs, plain, table};
use platform_proto::http::{ReservationEffect, ReservationList, ReservationView, ReservedNodeView};
use platform_spec::Zone;

/// Renders `platform reservations list`.
pub fn reservations(list: &ReservationList, zone: &Zone, paint: Paint) -> String {
    if list.reservations.is_empty() {
        return "no reservations; an administrator adds one with `platform reservations create`\n"
            .to_owned();
    }

    let rows = list.reservations.iter().map(|reservation| {
        let nodes = match &reservation.nodes[..] {
            [only] => plain(&only.name),
            nodes => count(nodes.len() as u64, "node", "nodes"),
        };
        vec![
            plain(&reservation.name),
            purpose(reservation),
            state(reservation),
            zone.text(reservation.from_us),
            zone.text(reservation.until_us),
            reservation.gpus.to_string(),
            nodes,
        ]
    });
    let mut text = table(
        &["name", "for", "state", "from", "until", "GPUs", "nodes"],
        rows.collect(),
        paint,
    );

    for reservation in &list.reservations {
        for warning in &reservation.warnings {
            text += &format!(
                "warning: {}: {}\n",
                plain(&reservation.name),
                plain(warning)
            );
        }
    }
    text
}

/// Renders `platform reservations show`, and the result of `create`.
pub fn reservation(reservation: &ReservationView, zone: &Zone, paint: Paint) -> String {
    let nodes: Vec<String> = reservation
        .nodes
        .iter()
        .map(|node| node_part(reservation, node))
        .collect();
    let mut text = pairs(&[
        ("reservation", plain(&reservation.name)),
        ("for", purpose(reservation)),
        ("state", state(reservation)),
        ("from", zone.text(reservation.from_us)),
        ("until", zone.text(reservation.until_us)),
        ("GPUs", reservation.gpus.to_string()),
        ("nodes", nodes.join("\n")),
        (
            "reason",
            reservation.reason.as_deref().map(plain).unwrap_or_default(),
        ),
        ("created by", plain(&reservation.created_by)),
    ]);

    if !reservation.runs.is_empty() {
        let runs = reservation.runs.iter();
        let rows = runs.map(|run| {
            vec![
                plain(&run.run),
                plain(&run.tenant),
                plain(&run.user),
                effect(run.effect).to_owned(),
            ]
        });
        text += "\n";
        text += &table(&["run", "tenant", "user", "effect"], rows.collect(), paint);
    }

    for warning in &reservation.warnings {
        text += &format!("warning: {}\n", plain(warning));
    }
    text
}

fn purpose(reservation: &ReservationView) -> String {
    reservation.tenant.as_deref().map_or_else(
        || "maintenance".to_owned(),
        |tenant| format!("tenant {}", plain(tenant)),
    )
}

fn state(reservation: &ReservationView) -> String {
    if reservation.active {
        "active"
    } else {
        "scheduled"
    }
    .to_owned()
}

fn node_part(reservation: &ReservationView, node: &ReservedNodeView) -> String {
    if reservation.entire_nodes {
        return plain(&node.name);
    }
    let indices: Vec<String> = node.devices.iter().map(u32::to_string).collect();
    format!("{} (GPU {})", plain(&node.name), indices.join(", "))
}

fn effect(effect: ReservationEffect) -> &'static str {
    match effect {
        ReservationEffect::Stays => "may use the reservation",
        ReservationEffect::EndsInTime => "ends before the start",
        ReservationEffect::Stopping => "is stopping",
        ReservationEffect::Preempted => "is stopped and requeued",
        ReservationEffect::Moved => "is replaced by a replica elsewhere",
        ReservationEffect::Evicted => "is stopped and requeued despite --no-preempt",
    }
}
