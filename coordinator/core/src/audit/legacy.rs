//! The text format of audit details before [`AUDIT_RECORDS_LEVEL`](platform_spec::AUDIT_RECORDS_LEVEL). Old logs are
//! replayed and old coordinators may be in the cluster, so the output must stay byte-identical. Newer commands and
//! settings are omitted.

use crate::commands::{
    Autoscale, Cancel, CancelArray, Command, Consent, Cordon, CreateJoinToken, CreateTenant,
    CreateToken, Deploy, Drain, Enter, FoundCluster, GiveUp, Join, JudgeCanary, Justify, NoteDrift,
    NoteFaults, NoteUse, Pause, Place, Preempt, Quarantine, RecoverCluster, RegisterNode, Report,
    RollBack, Scale, SetBudget, SetCoordinator, SetException, SetPolicy, SetPool, SetTenant,
    Shadow, StopServing, Submit, SubmitArray,
};
use platform_spec::{
    HealthPolicy, Policy, Role, ServingPolicy, TenantName, UserName, WorkloadSpec,
};
use std::collections::BTreeMap;
use std::fmt::Write;

/// Maximum size of an audit entry's detail text. Longer text, such as a large batch of agent reports, is truncated.
const MAX_DETAIL_BYTES: usize = 2_000;

fn submit_detail(
    text: &mut String,
    spec: &WorkloadSpec,
    tenant: &TenantName,
    user: &UserName,
    role: Option<Role>,
) -> std::fmt::Result {
    write!(
            text,
            "name={:?} tenant={tenant} user={user} gpus={:?} share_milli={:?} nodes={} tags={:?} environment={:?}",
            spec.name,
            spec.gpus,
            spec.gpu_share_milli,
            spec.nodes,
            spec.tags,
            spec.environment.keys().collect::<Vec<_>>()
        )
        .and_then(|()| {
            spec.after
                .iter()
                .try_for_each(|dependency| write!(text, " after={dependency}"))
        })
        .and_then(|()| match (&spec.priority_class, role) {
            // Add nothing to entries that predate priority classes, because changing their text would change their
            // hash.
            (None, None) => Ok(()),
            (class, role) => write!(
                text,
                " priority={} class={} role={}",
                spec.priority,
                class.as_deref().unwrap_or_default(),
                role.map_or("", Role::as_str)
            ),
        })
        .and_then(|()| {
            if spec.secrets.is_empty() {
                return Ok(());
            }
            write!(text, " secrets={}", spec.secrets.join(","))
        })
}

/// Formats the policy as `Debug` did in earlier releases: without newer settings, or trailing settings at their
/// defaults. A snapshot test pins the output, so a renamed setting must be printed under its old name.
fn policy_text(policy: &Policy) -> String {
    if let Some(image) = &policy.default_image {
        let others = Policy {
            default_image: None,
            ..policy.clone()
        };
        // Put the default image first, so that it survives if the text is truncated.
        return format!("default_image={image:?} {}", policy_text(&others));
    }
    let known = Policy {
        package_indexes: BTreeMap::new(),
        ..policy.clone()
    };
    let text = format!("{known:?}");
    // Cut the text at `default_image`, the first field that earlier releases did not have.
    let later = text.find(", default_image: None, package_indexes: {}");
    let text = &text[..later.unwrap_or(text.len())];
    let health = format!(", health: {:?}", HealthPolicy::default());
    let text = text.strip_suffix(&health).unwrap_or(text);
    let now = format!("{:?}", policy.serving);
    let text = text.replacen(&now, &serving_text(&policy.serving), 1);
    let serving = format!(", serving: {}", serving_text(&ServingPolicy::default()));
    if let Some(before) = text.strip_suffix(&serving) {
        return format!("{before} }}");
    }
    match text.strip_suffix(", images: {} }") {
        Some(before) => format!("{before} }} }}"),
        None => format!("{text} }}"),
    }
}

/// Formats the serving policy as `Debug` did in the earlier releases.
fn serving_text(policy: &ServingPolicy) -> String {
    #[derive(Debug)]
    #[expect(dead_code, reason = "they are written by Debug")]
    struct ServingPolicy<'a> {
        replicas: u32,
        most_replicas: u32,
        gpus: u32,
        cpu_milli: u64,
        memory_mib: u64,
        least_accuracy: f64,
        approval_within_ms: u64,
        busy_percent: u32,
        staging_sleeps_after_ms: u64,
        images: &'a BTreeMap<String, String>,
    }
    let legacy = ServingPolicy {
        replicas: policy.replicas,
        most_replicas: policy.most_replicas,
        gpus: policy.gpus,
        cpu_milli: policy.cpu_milli,
        memory_mib: policy.memory_mib,
        least_accuracy: policy.least_accuracy,
        approval_within_ms: policy.approval_within_ms,
        busy_percent: policy.busy_percent,
        staging_sleeps_after_ms: policy.staging_sleeps_after_ms,
        images: &policy.images,
    };
    format!("{legacy:?}")
}

pub(crate) fn detail(command: &Command) -> String {
    let mut text = String::new();
    let written = match command {
        Command::Submit(Submit {
            spec,
            tenant,
            user,
            role,
        }) => submit_detail(&mut text, spec, tenant, user, *role),
        Command::SubmitArray(SubmitArray {
            spec,
            request,
            tenant,
            user,
            role,
        }) => submit_detail(&mut text, spec, tenant, user, *role).and_then(|()| {
            let indexes: Vec<String> = request.indexes.iter().map(ToString::to_string).collect();
            write!(
                text,
                " indexes={} most_alive={:?} parameters={}",
                indexes.join(","),
                request.most_alive,
                request.parameters.len()
            )
        }),
        Command::Cancel(Cancel { reason, .. })
        | Command::CancelArray(CancelArray { reason, .. }) => {
            write!(text, "reason={:?}", reason.as_deref().unwrap_or(""))
        }
        Command::Justify(Justify { reason, for_ms, .. }) => {
            write!(text, "reason={reason:?} for_ms={for_ms:?}")
        }
        Command::NoteUse(NoteUse { uses }) => uses.iter().try_for_each(|seen| match seen.idle {
            Some(stretch) => write!(
                text,
                "{}/{} idle from {} until {}; ",
                seen.run, seen.attempt, stretch.since_us, stretch.until_us
            ),
            None => write!(text, "{}/{} not known to idle; ", seen.run, seen.attempt),
        }),
        Command::Place(Place { placements }) => placements.iter().try_for_each(|placement| {
            let nodes: Vec<&str> = placement
                .members
                .iter()
                .map(|member| member.node.as_str())
                .collect();
            write!(
                text,
                "{}/{} on {}; ",
                placement.run,
                placement.attempt,
                nodes.join("+")
            )
        }),
        Command::Preempt(Preempt { preemptions }) => {
            preemptions.iter().try_for_each(|preemption| {
                write!(
                    text,
                    "{}/{} for {}; ",
                    preemption.run, preemption.attempt, preemption.claimant
                )
            })
        }
        Command::Report(Report { members, .. }) => members.iter().try_for_each(|member| {
            write!(
                text,
                "{}/{}/{} {:?}; ",
                member.key.run, member.key.attempt, member.key.member, member.phase
            )
        }),
        Command::RegisterNode(RegisterNode { description }) => write!(
            text,
            "pool={} devices={} boot={}",
            description.pool,
            description.devices.len(),
            description.boot_id
        ),
        Command::Cordon(Cordon { reason, .. })
        | Command::GiveUp(GiveUp { reason, .. })
        | Command::Quarantine(Quarantine { reason, .. }) => {
            write!(text, "reason={reason:?}")
        }
        Command::NoteFaults(NoteFaults { faults, .. }) => faults.iter().try_for_each(|fault| {
            let device = fault.device.as_ref().map_or("", |device| &*device.0);
            write!(text, "{} {device}: {}; ", fault.name, fault.words)
        }),
        Command::Drain(Drain {
            reason, grace_ms, ..
        }) => write!(text, "reason={reason:?} grace_ms={grace_ms}"),
        Command::SetPool(SetPool {
            description,
            order,
            age_bound_ms,
            ..
        }) => write!(text, "description={description:?}").and_then(|()| {
            if let Some(order) = order {
                write!(text, " order={}", order.as_str())?;
            }
            if let Some(age_bound_ms) = age_bound_ms {
                write!(text, " age_bound_ms={age_bound_ms}")?;
            }
            Ok(())
        }),
        Command::CreateTenant(CreateTenant { parent, weight, .. }) => write!(
            text,
            "parent={:?} weight={weight:?}",
            parent.as_ref().map(TenantName::as_str)
        ),
        Command::SetTenant(SetTenant { parent, weight, .. }) => {
            write!(text, "parent={parent:?} weight={weight:?}")
        }
        Command::SetException(SetException {
            exception, reason, ..
        }) => write!(text, "{}", exception.as_str()).and_then(|()| match reason {
            Some(reason) => write!(text, " reason={reason:?}"),
            None => Ok(()),
        }),
        Command::SetQuota(change) => write!(
            text,
            "gpu_milli={:?} limit_milli={:?} lend_milli={:?}",
            change.gpu_milli, change.limit_milli, change.lend_milli
        ),
        Command::SetPolicy(SetPolicy { policy }) => write!(text, "{}", policy_text(policy)),
        Command::SetBudget(SetBudget { budget }) => write!(
            text,
            "scope={} amount_micro={} period={} warn_at_percent={} stop={}",
            budget.scope,
            budget.amount_micro,
            budget.period.as_str(),
            budget.warn_at_percent,
            budget.stop
        ),
        Command::CreateToken(CreateToken { token, .. }) => {
            write!(
                text,
                "user={} tenant={} role={}",
                token.user,
                token.tenant,
                token.role.as_str()
            )
        }
        Command::FoundCluster(FoundCluster {
            address,
            feature_level,
            ..
        })
        | Command::SetCoordinator(SetCoordinator {
            address,
            feature_level,
            ..
        }) => write!(text, "address={address} feature_level={feature_level}"),
        Command::Join(Join { address, .. }) => {
            write!(text, "address={}", address.as_deref().unwrap_or_default())
        }
        Command::CreateJoinToken(CreateJoinToken { token, .. }) => {
            write!(text, "joiner={:?}", token.joiner)
        }
        Command::RecoverCluster(RecoverCluster { reason, .. }) => write!(text, "reason={reason:?}"),
        Command::Deploy(Deploy {
            request,
            tenant,
            user,
            role,
            ..
        }) => write!(
            text,
            "goal={:?} tenant={tenant} user={user} role={} overrides={:?} reason={:?} stateful={} bypass_pipeline={} \
             tags={:?}",
            request.goal,
            role.as_str(),
            request.overrides,
            request.reason.as_deref().unwrap_or(""),
            request.is_stateful,
            request.bypass_pipeline,
            request.tags
        ),
        Command::Consent(Consent {
            digest,
            agrees,
            reason,
            token,
            ..
        }) => write!(
            text,
            "agrees={agrees} digest={digest} token={token} reason={:?}",
            reason.as_deref().unwrap_or("")
        ),
        Command::JudgeCanary(JudgeCanary {
            canary_percent,
            is_good,
            seen,
            ..
        }) => write!(
            text,
            "canary_percent={canary_percent} is_good={is_good} seen={seen:?}"
        ),
        Command::Scale(Scale {
            replicas, reason, ..
        }) => write!(
            text,
            "replicas={replicas} reason={:?}",
            reason.as_deref().unwrap_or("")
        ),
        Command::Autoscale(Autoscale { replicas, .. }) => write!(text, "replicas={replicas}"),
        Command::NoteDrift(NoteDrift { columns, .. }) => write!(text, "columns={columns:?}"),
        Command::Enter(Enter {
            member, purpose, ..
        }) => write!(text, "member={member} {purpose}"),
        Command::Shadow(Shadow { percent, .. }) => write!(text, "percent={percent}"),
        Command::Pause(Pause { is_paused, .. }) => write!(text, "is_paused={is_paused}"),
        Command::RollBack(RollBack { reason, .. }) => write!(text, "reason={reason:?}"),
        Command::StopServing(StopServing { reason, .. }) => {
            write!(text, "reason={:?}", reason.as_deref().unwrap_or(""))
        }
        _ => Ok(()),
    };
    assert!(written.is_ok(), "writing to a string does not fail");
    if text.len() > MAX_DETAIL_BYTES {
        let mut end = MAX_DETAIL_BYTES;
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_text_matches_earlier_releases() {
        let mut policy = Policy::default();
        insta::assert_snapshot!("first_policy", policy_text(&policy));
        policy.serving.replicas = 3;
        let index = "https://packages.example/simple".to_owned();
        policy.package_indexes.insert("acme-*".to_owned(), index);
        let text = policy_text(&policy);
        assert!(
            text.ends_with("staging_sleeps_after_ms: 900000 } }"),
            "{text}"
        );
        let image = "python:3.12".to_owned();
        policy.serving.images.insert("sklearn".to_owned(), image);
        let text = policy_text(&policy);
        let images = "images: {\"sklearn\": \"python:3.12\"} } }";
        assert!(text.ends_with(images), "{text}");
        policy.default_image = Some("python:3.13".to_owned());
        policy.health.responses.clear();
        insta::assert_snapshot!("changed_policy", policy_text(&policy));
    }
}
