//! Handlers to create, list and delete reservations.

use super::convert::reservation::{now_us, reservation_view};
use crate::server::{ApiError, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::Path;
use coordinator_core::commands::{Command, CreateReservation, DeleteReservation};
use coordinator_core::reservations::{NewReservation, ReservedGpus, unknown_reservation};
use coordinator_core::state::State;
use platform_proto::http::{ReservationList, ReservationRequest, ReservationView};
use platform_spec::{NodeName, PoolName, Role, TenantName};

/// GET /v1/reservations. Lists the current and future reservations.
pub async fn list(Call { app, identity }: Call) -> Json<ReservationList> {
    let mut reservations: Vec<ReservationView> = app.driver.read(|state| {
        let all = state.advance_reservations().values();
        all.map(|reservation| reservation_view(state, &identity, reservation, now_us(state)))
            .collect()
    });
    reservations.sort_by_key(|reservation| reservation.from_us);
    Json(ReservationList { reservations })
}

/// GET /v1/reservations/{reservation}. Shows one reservation.
pub async fn show(
    Call { app, identity }: Call,
    Path(name): Path<String>,
) -> Result<Json<ReservationView>, ApiError> {
    let view = app.driver.read(|state| {
        let reservation = state.advance_reservations().get(&name)?;
        Some(reservation_view(
            state,
            &identity,
            reservation,
            now_us(state),
        ))
    });
    Ok(Json(view.ok_or_else(|| unknown_reservation(&name))?))
}

/// POST /v1/reservations. Creates a reservation, or previews it.
pub async fn create(
    call: Call,
    key: IdempotencyKey,
    Json(request): Json<ReservationRequest>,
) -> Result<Json<ReservationView>, ApiError> {
    let Call { app, identity } = &call;
    identity.require(Role::PlatformAdmin)?;

    let new = app.driver.read(|state| parse(state, &request))?;
    if request.dry_run {
        return app
            .driver
            .read(|state| preview(state, identity, &new))
            .map(Json);
    }

    let command = Command::CreateReservation(CreateReservation(Box::new(new)));
    app.propose(identity, key.validate()?, command).await?;
    show(call, Path(request.name)).await
}

/// DELETE /v1/reservations/{reservation}. Deletes a reservation, and returns the remaining ones.
pub async fn delete(
    call: Call,
    Path(name): Path<String>,
    key: IdempotencyKey,
) -> Result<Json<ReservationList>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;

    let command = Command::DeleteReservation(DeleteReservation { name });
    call.app
        .propose(&call.identity, key.validate()?, command)
        .await?;
    Ok(list(call).await)
}

fn parse(state: &State, request: &ReservationRequest) -> Result<NewReservation, ApiError> {
    if request.gpus.is_none() && (request.pool.is_some() || request.gpu_model.is_some()) {
        return Err(
            ApiError::invalid("a pool or GPU model needs a number of GPUs")
                .hint("add --gpus N, or name only the nodes"),
        );
    }

    let mut pools_with_nodes = state.node_types().keys();
    let pool = match (
        &request.pool,
        pools_with_nodes.next(),
        pools_with_nodes.next(),
    ) {
        (Some(pool), ..) => PoolName::new(pool)?,
        (None, Some(only), None) => only.clone(),
        _ => PoolName::default_pool(),
    };

    Ok(NewReservation {
        name: request.name.clone(),
        tenant: request.tenant.as_deref().map(TenantName::new).transpose()?,
        from_us: request.from_us,
        until_us: request.until_us,
        nodes: request
            .nodes
            .iter()
            .map(String::as_str)
            .map(NodeName::new)
            .collect::<Result<_, _>>()?,
        gpus: request.gpus.map(|count| ReservedGpus {
            count,
            pool,
            model: request.gpu_model.clone(),
        }),
        reason: request.reason.clone(),
        evict: request.evict,
    })
}

/// Non-preemptible runs cause only a warning here, so that the caller sees every run in the way.
fn preview(
    state: &State,
    identity: &Identity,
    new: &NewReservation,
) -> Result<ReservationView, ApiError> {
    let now_us = now_us(state);
    let reservation = state.resolve_reservation(new, &identity.actor(), now_us)?;

    let mut view = reservation_view(state, identity, &reservation, now_us);
    view.dry_run = true;
    if !new.evict
        && let Err(rejection) = state.check_evictions(&reservation)
    {
        view.warnings.push(format!(
            "without --evict, the reservation is rejected: {}",
            rejection.message
        ));
    }
    Ok(view)
}
