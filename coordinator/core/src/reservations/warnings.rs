//! Reports what a reservation costs other tenants, and what could keep its own tenant from using it.

use super::creation::listed;
use super::types::{AdvanceReservation, Displacement};
use crate::nodes::{Node, fits_now};
use crate::runs::Run;
use crate::state::State;
use coordinator_admission::gpus;
use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus};
use platform_spec::{NodeName, PoolName, RankKey, TenantName, WHOLE_DEVICE_MILLI};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// Returns the warnings that concern other tenants' quotas and replicas. The reservation need not be stored yet.
    pub fn reservation_side_effects(
        &self,
        reservation: &AdvanceReservation,
        now_us: u64,
    ) -> Vec<String> {
        let dimensions = self.reserved_dimensions(reservation).into_iter();
        let mut warnings: Vec<String> = dimensions
            .filter_map(|dimension| self.quota_shortfall(reservation, dimension))
            .collect();

        let mut replicas = self.runs_in_reservation(reservation);
        replicas
            .retain(|run| self.displacement(reservation, run, now_us) == Some(Displacement::Move));
        if replicas
            .iter()
            .any(|run| reservation.stop_us(&run.spec) > reservation.from_us)
        {
            warnings.push("at this short notice, replicas may stay past the start until their replacements are ready".to_owned());
        }

        let mut filled = BTreeMap::new();
        replicas.retain(|run| {
            self.take_room_outside(reservation, run, &mut filled)
                .is_none()
        });
        if !replicas.is_empty() {
            warnings.push(format!(
                "there is now no free room elsewhere for replica {}; a replica that is not replaced in time is stopped",
                listed(replicas.iter().map(|run| run.id))
            ));
        }
        warnings
    }

    /// Returns the reasons why the reservation's tenant may be unable to use all of it.
    pub fn reservation_obstacles(&self, reservation: &AdvanceReservation) -> Vec<String> {
        let Some(tenant) = &reservation.tenant else {
            return Vec::new();
        };

        let dimensions = self.reserved_dimensions(reservation).into_iter();
        let limits =
            dimensions.filter_map(|dimension| self.quota_obstacle(reservation, tenant, dimension));
        self.unavailable_hardware(reservation)
            .into_iter()
            .chain(limits)
            .collect()
    }

    fn unavailable_hardware(&self, reservation: &AdvanceReservation) -> Option<String> {
        if let Some(requested) = &reservation.gpus {
            let unavailable = self.unavailable_gpus(reservation);
            let nodes: BTreeSet<&NodeName> = unavailable.iter().map(|(node, _)| node).collect();
            return (!nodes.is_empty()).then(|| {
                format!(
                    "{} of the {} GPUs are unavailable on node {}, and no others can replace them yet",
                    unavailable.len(),
                    requested.count,
                    listed(nodes)
                )
            });
        }

        let is_healthy =
            |node: &Node| node.is_ready() && !node.devices.iter().any(|grants| grants.is_withheld);
        let nodes = listed(
            reservation
                .nodes
                .keys()
                .filter(|name| !self.nodes.get(*name).is_some_and(is_healthy)),
        );
        (!nodes.is_empty()).then(|| {
            format!(
                "node {nodes} is not ready or has unhealthy GPUs, and named nodes are not replaced"
            )
        })
    }

    fn reserved_nodes<'a>(
        &'a self,
        reservation: &'a AdvanceReservation,
    ) -> impl Iterator<Item = &'a Node> {
        reservation
            .nodes
            .keys()
            .filter_map(|name| self.nodes.get(name))
    }

    /// Returns the pools, and the GPU models with quotas, of which the reservation has GPUs.
    fn reserved_dimensions<'a>(
        &'a self,
        reservation: &'a AdvanceReservation,
    ) -> Vec<QuotaDimension<'a>> {
        let pools: BTreeSet<&PoolName> = self
            .reserved_nodes(reservation)
            .map(|node| &node.description.pool)
            .collect();
        let mut dimensions = Vec::new();
        for pool in pools {
            dimensions.push(QuotaDimension::from(pool));
            dimensions.extend(
                self.tenants
                    .models_with_quotas(pool)
                    .map(|model| QuotaDimension::for_model(pool, model)),
            );
        }
        dimensions.retain(|dimension| self.milli_in_reservation(reservation, *dimension) > 0);
        dimensions
    }

    fn milli_in_reservation(
        &self,
        reservation: &AdvanceReservation,
        dimension: QuotaDimension<'_>,
    ) -> u64 {
        let nodes = self
            .reserved_nodes(reservation)
            .map(|node| &node.description);
        let devices = nodes
            .filter(|node| node.pool == *dimension.pool)
            .flat_map(|node| {
                node.devices
                    .iter()
                    .filter(|device| reservation.has_device(&node.name, &device.id))
            })
            .filter(|device| dimension.model.is_none_or(|model| device.model == model));
        devices.count() as u64 * u64::from(WHOLE_DEVICE_MILLI)
    }

    /// Warns if, at some time in the period, the unreserved GPUs do not cover the quotas.
    fn quota_shortfall(
        &self,
        reservation: &AdvanceReservation,
        dimension: QuotaDimension<'_>,
    ) -> Option<String> {
        let others = self
            .reservations
            .values()
            .filter(|other| other.name != reservation.name);
        let concurrent: Vec<(&AdvanceReservation, u64)> = others
            .filter(|other| other.overlaps_in_time(reservation))
            .chain([reservation])
            .map(|other| (other, self.milli_in_reservation(other, dimension)))
            .collect();

        let shortfall_at = |at_us: u64| {
            let mut open_milli = self.capacity_on(dimension);
            let mut by_tenant: BTreeMap<&TenantName, u64> = BTreeMap::new();
            for (other, milli) in concurrent
                .iter()
                .filter(|(other, _)| other.is_active(at_us))
            {
                open_milli = open_milli.saturating_sub(*milli);
                if let Some(tenant) = &other.tenant {
                    *by_tenant.entry(tenant).or_default() += milli;
                }
            }
            self.uncovered_quota(None, dimension, &by_tenant)
                .0
                .saturating_sub(open_milli)
        };
        let starts = concurrent
            .iter()
            .map(|(other, _)| other.from_us.max(reservation.from_us));
        let shortfall_milli = starts.map(shortfall_at).max().filter(|milli| *milli > 0)?;

        let affected = self.tenants.values().filter(|tenant| {
            tenant
                .quota(dimension)
                .is_some_and(|quota| quota.quota_milli > 0)
                && !self.is_reserved_for(reservation, &tenant.name)
        });
        let affected = listed(affected.map(|tenant| &tenant.name));
        (!affected.is_empty()).then(|| {
            format!(
                "the reservation cuts into the guaranteed quotas of {affected} {dimension}: while it lasts, up to {} of the guaranteed GPUs cannot be provided",
                gpus(shortfall_milli)
            )
        })
    }

    /// Returns, in milli-GPUs, the quota of a subtree that its own reservations do not cover, and their size.
    fn uncovered_quota(
        &self,
        root: Option<&TenantName>,
        dimension: QuotaDimension<'_>,
        reserved: &BTreeMap<&TenantName, u64>,
    ) -> (u64, u64) {
        let own_milli = root
            .and_then(|root| reserved.get(root))
            .copied()
            .unwrap_or(0);
        let mut reserved_milli = own_milli;
        let mut uncovered_milli = 0;
        for child in self.tenants.children(root) {
            let (uncovered, below) = self.uncovered_quota(Some(&child.name), dimension, reserved);
            uncovered_milli += uncovered;
            reserved_milli += below;
        }

        let quota = root.and_then(|root| quotas::quota_of(&self.tenants, root, dimension));
        let own_uncovered_milli =
            quota.map_or(0, |quota| quota.quota_milli.saturating_sub(reserved_milli));
        (
            uncovered_milli
                .saturating_sub(own_milli)
                .max(own_uncovered_milli),
            reserved_milli,
        )
    }

    fn quota_obstacle(
        &self,
        reservation: &AdvanceReservation,
        tenant: &TenantName,
        dimension: QuotaDimension<'_>,
    ) -> Option<String> {
        let reserved_milli = self.milli_in_reservation(reservation, dimension);
        let obstacle = match quotas::quota_status(
            &self.tenants,
            dimension,
            tenant,
            reserved_milli,
            |_| 0,
        ) {
            QuotaStatus::Guaranteed => return None,
            QuotaStatus::OverLimit {
                tenant,
                limit_milli,
                ..
            } => {
                format!(
                    "the limit of {} of tenant {tenant}, which still applies",
                    gpus(limit_milli)
                )
            }
            QuotaStatus::Borrows { .. } if self.tenants.has_lend_limits(dimension) => {
                format!(
                    "the quota of {tenant}: above it, other tenants' lending limits apply and runs with --no-preempt wait"
                )
            }
            QuotaStatus::Borrows { .. } => {
                format!("the quota of {tenant}: above it, runs with --no-preempt wait")
            }
        };
        Some(format!("the GPUs reserved {dimension} exceed {obstacle}"))
    }

    /// Finds free room for a replica outside the reservation. `filled` has the nodes that earlier replicas have taken.
    fn take_room_outside(
        &self,
        reservation: &AdvanceReservation,
        run: &Run,
        filled: &mut BTreeMap<NodeName, Node>,
    ) -> Option<()> {
        let pool = run.last_pool()?;
        let demand = self.demand_in(pool, &run.spec);
        let part_outside = |node: &Node| {
            let name = &node.description.name;
            let node = filled.get(name).unwrap_or(node);
            let mut node = self
                .node_as_seen_by(node, run, reservation.from_us)?
                .into_owned();
            for (device, grants) in node.description.devices.iter().zip(&mut node.devices) {
                grants.is_withheld |= reservation.has_device(name, &device.id);
            }
            Some(node)
        };
        let mut node = self
            .nodes_with_idle(pool, demand.gpu_milli())
            .filter(|node| node.is_ready() && !reservation.has_entire_node(&node.description.name))
            .filter_map(part_outside)
            .find(|node| fits_now(node, &demand).is_ok())?;

        let key = RankKey {
            run: run.id,
            attempt: run.next_attempt(),
            member: 0,
        };
        let devices = node.description.devices.iter().zip(&mut node.devices);
        let free = devices.filter(|(device, grants)| {
            demand.accepts(&device.model)
                && grants.fits(
                    demand.grant_on(device.memory_mib),
                    demand.allocatable_memory(device.memory_mib),
                )
        });
        for (device, grants) in free.take(demand.devices as usize) {
            grants.add(key, demand.grant_on(device.memory_mib));
        }
        node.cpu_reserved_milli += demand.cpu_milli;
        node.memory_reserved_mib += demand.memory_mib;

        filled.insert(node.description.name.clone(), node);
        Some(())
    }
}
