//! Defines and generates the random operations that the property tests apply to the state.

use crate::TENANTS;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::{OnDisconnect, RankPhase, WorkloadSpec};
use proptest::prelude::*;

/// One operation in a random test sequence. Integers select among the objects that exist when the step runs.
#[derive(Debug, Clone)]
pub enum Step {
    Submit(Box<WorkloadSpec>, Option<u8>),
    /// Submits an array. Fields: spec, run count, concurrency limit and dependencies. Both numbers may be zero.
    Array(Box<WorkloadSpec>, u8, Option<u8>, Vec<(u8, bool)>),
    CancelArray(u8),
    /// Submits a run with dependencies. Those whose flag is set may end in any way; the others must succeed.
    SubmitAfter(Box<WorkloadSpec>, Vec<(u8, bool)>),
    Plan,
    PlaceAnywhere(u8, u8, u8),
    Progress(u8, RankPhase),
    End(u8, EndKind),
    Stale(u8),
    Cancel(u8),
    /// Holds, releases or updates a run or an array.
    ChangeRun([u8; 3]),
    Lose(u8),
    Register(u8, NodeChange),
    GiveUp(u8),
    Cordon(u8),
    Uncordon(u8),
    Drain(u8, u16),
    Evict(u8),
    /// Reports faults. Fields: the node, and optional faults for two of its devices and for the node itself.
    Fault(u8, [Option<bool>; 3]),
    Release(u8, u8),
    /// Sets a quota. Fields: the tenant, an optional GPU model, and the guarantee, hard limit and lending limit.
    Quota(u8, Option<bool>, Option<(u16, Option<u16>, Option<u16>)>),
    /// Moves a tenant. Fields: the tenant and its new parent, or `None` for the top level.
    Parent(u8, Option<u8>),
    Cap(Option<u32>),
    /// Sets the memory reserved for the GPU driver on shared GPUs, in MiB.
    Reserve(u16),
    /// Sets a price. Fields: GPU model, price, and an optional delay in microseconds before it takes effect.
    Price(bool, u32, Option<u16>),
    /// Sets a budget. Fields: which budget, then its amount and whether it blocks runs. `None` removes the budget.
    Budget(u8, Option<(u16, bool)>),
    Acknowledge(u8),
    /// Tries to archive the runs, ended or not, whose id modulo 8 is a set bit.
    Archive(u8),
    PassTime,
}

/// Change in a node's description when it re-registers.
#[derive(Debug, Clone)]
pub enum NodeChange {
    Nothing,
    Reboot,
    OneDeviceLess,
    SmallerDevice,
    LessMemory,
}

pub fn specs() -> impl Strategy<Value = WorkloadSpec> {
    let devices = prop_oneof![
        3 => (0_u32..4).prop_map(gpus),
        2 => (1_u32..1_001).prop_map(share),
        1 => Just(spec()),
    ];
    (
        devices,
        prop_oneof![4 => Just(1_u32), 2 => Just(2), 1 => Just(3)],
        proptest::option::weighted(0.2, 1_u64..90_000),
        proptest::option::weighted(0.3, prop_oneof![Just("A100-80G"), Just("T4-16G")]),
        proptest::option::weighted(
            0.3,
            prop_oneof![Just("default"), Just("gold"), Just("none")],
        ),
        proptest::option::weighted(0.3, 0_u64..80_000),
        (
            -2_i32..3,
            0_u32..3,
            any::<bool>(),
            0_usize..4,
            prop::bool::weighted(0.8),
            proptest::option::weighted(0.2, 1_u64..40),
            proptest::option::weighted(0.3, prop_oneof![Just("default"), Just("gold")]),
            prop_oneof![
                3 => Just(OnDisconnect::Fence),
                1 => Just(OnDisconnect::Keep),
                1 => (1_u64..40).prop_map(|for_ms| OnDisconnect::Wait { for_ms }),
            ],
        ),
    )
        .prop_map(
            |(
                spec,
                nodes,
                memory,
                model,
                pool,
                cpu,
                (
                    priority,
                    retries,
                    for_model,
                    tenant,
                    preemptible,
                    start_deadline_ms,
                    fallback,
                    on_disconnect,
                ),
            )| {
                WorkloadSpec {
                    nodes,
                    gpu_memory_mib: memory,
                    gpu_model: model.map(str::to_owned),
                    pool: pool.map(pool_name),
                    fallback_pools: fallback.map(pool_name).into_iter().collect(),
                    cpu_milli: cpu,
                    memory_mib: cpu,
                    priority,
                    retries,
                    start_deadline_ms,
                    preemptible,
                    on_disconnect,
                    model: for_model.then(|| "bert".to_owned()),
                    tenant: TENANTS.get(tenant).copied().map(tenant_name),
                    ..spec
                }
            },
        )
}

pub fn ends() -> impl Strategy<Value = EndKind> {
    prop_oneof![
        4 => Just(EndKind::Exited { code: 0 }),
        2 => Just(EndKind::Exited { code: 1 }),
        1 => Just(EndKind::Signaled { signal: 9 }),
        2 => Just(EndKind::Stopped),
        1 => Just(EndKind::TimeLimit),
        1 => any::<bool>().prop_map(|node_fault| EndKind::LaunchFailed { node_fault }),
        1 => Just(EndKind::Fenced),
        1 => Just(EndKind::Lost),
        1 => Just(EndKind::OutOfMemory),
    ]
}

pub fn steps() -> impl Strategy<Value = Step> {
    let any_u8 = any::<u8>;
    prop_oneof![
        8 => (specs(), proptest::option::weighted(0.2, 0_u8..4))
            .prop_map(|(spec, key)| Step::Submit(Box::new(spec), key)),
        2 => (
            specs(),
            0_u8..6,
            proptest::option::weighted(0.8, 0_u8..4),
            proptest::collection::vec((any_u8(), any::<bool>()), 0..2),
        )
            .prop_map(|(spec, size, max, after)| {
                Step::Array(Box::new(spec), size, max, after)
            }),
        1 => any_u8().prop_map(Step::CancelArray),
        2 => (specs(), proptest::collection::vec((any_u8(), any::<bool>()), 1..3))
            .prop_map(|(spec, after)| Step::SubmitAfter(Box::new(spec), after)),
        6 => Just(Step::Plan),
        2 => (any_u8(), any_u8(), any_u8()).prop_map(|(a, b, c)| Step::PlaceAnywhere(a, b, c)),
        4 => (any_u8(), prop_oneof![
            Just(RankPhase::Assigned),
            Just(RankPhase::Preparing),
            Just(RankPhase::Running)
        ])
        .prop_map(|(which, phase)| Step::Progress(which, phase)),
        6 => (any_u8(), ends()).prop_map(|(which, kind)| Step::End(which, kind)),
        1 => any_u8().prop_map(Step::Stale),
        2 => any_u8().prop_map(Step::Cancel),
        5 => any::<[u8; 3]>().prop_map(Step::ChangeRun),
        1 => any_u8().prop_map(Step::Lose),
        2 => (any_u8(), prop_oneof![
            Just(NodeChange::Nothing),
            Just(NodeChange::Reboot),
            Just(NodeChange::OneDeviceLess),
            Just(NodeChange::SmallerDevice),
            Just(NodeChange::LessMemory)
        ])
        .prop_map(|(node, change)| Step::Register(node, change)),
        1 => any_u8().prop_map(Step::GiveUp),
        1 => any_u8().prop_map(Step::Cordon),
        1 => any_u8().prop_map(Step::Uncordon),
        1 => (any_u8(), any::<u16>()).prop_map(|(node, grace)| Step::Drain(node, grace)),
        1 => any_u8().prop_map(Step::Evict),
        2 => (any_u8(), proptest::array::uniform3(proptest::option::weighted(0.3, any::<bool>())))
            .prop_map(|(node, faults)| Step::Fault(node, faults)),
        1 => (any_u8(), any_u8()).prop_map(|(node, device)| Step::Release(node, device)),
        5 => (any_u8(), proptest::option::weighted(0.4, any::<bool>()), proptest::option::weighted(0.8, (
            0_u16..5_000,
            proptest::option::of(0_u16..6_000),
            proptest::option::of(0_u16..3_000),
        )))
        .prop_map(|(tenant, is_t4, entry)| Step::Quota(tenant, is_t4, entry)),
        1 => (any_u8(), proptest::option::of(any_u8()))
            .prop_map(|(tenant, parent)| Step::Parent(tenant, parent)),
        1 => proptest::option::of(1_000_u32..90_000).prop_map(Step::Cap),
        1 => (0_u16..10_000).prop_map(Step::Reserve),
        2 => (any::<bool>(), any::<u32>(), proptest::option::of(1_u16..20_000))
            .prop_map(|(model, price, later)| Step::Price(model, price, later)),
        2 => (any_u8(), proptest::option::weighted(0.8, (1_u16..20_000, prop::bool::weighted(0.3))))
            .prop_map(|(which, budget)| Step::Budget(which, budget)),
        1 => any_u8().prop_map(Step::Acknowledge),
        2 => prop_oneof![any_u8(), Just(u8::MAX)].prop_map(Step::Archive),
        2 => Just(Step::PassTime),
    ]
}
