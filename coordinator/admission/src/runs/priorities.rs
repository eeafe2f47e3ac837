//! Resolves and authorizes priorities.
//!
//! The class, number and right to preempt are stored in the spec, so later policy changes do not affect the run.

use crate::context::AdmissionContext;
use crate::error::Rejection;
use crate::format::list;
use crate::quotas::{TenantTree, tenant_and_ancestors};
use platform_spec::{
    PRIORITY_BOUND, Policy, PriorityClass, Role, TenantName, WorkloadSpec, is_name,
};

const MAX_CLASSES: usize = 32;

/// Resolves the priority's class and number, and checks that the submitter may use it.
pub(super) fn resolve(
    context: AdmissionContext<'_>,
    spec: &mut WorkloadSpec,
) -> Result<(), Rejection> {
    // Skip the check if there is no role: the spec was already admitted, or its log entry predates priority classes.
    let Some(role) = context.role else {
        return Ok(());
    };
    let resolver = PriorityResolver { context, role };
    let (name, class) = match &spec.priority_class {
        Some(name) => resolver.by_name(name, spec.priority)?,
        None if context.policy.priority_classes.is_empty() => return Ok(()),
        None => resolver.by_number(spec.priority)?,
    };
    if spec.priority_class.is_some() {
        spec.priority = class.priority;
    }
    spec.never_preempts = class.never_preempts;
    spec.priority_class = Some(name.to_owned());
    Ok(())
}

#[derive(Clone, Copy)]
struct PriorityResolver<'a> {
    context: AdmissionContext<'a>,
    role: Role,
}

impl<'a> PriorityResolver<'a> {
    fn by_name(&self, name: &str, number: i32) -> Result<(&'a str, &'a PriorityClass), Rejection> {
        let classes = &self.context.policy.priority_classes;
        let Some((name, class)) = classes.get_key_value(name) else {
            return Err(self.with_allowed_classes(Rejection::invalid(format!(
                "priority class {name:?} does not exist"
            ))));
        };
        if number != 0 && number != class.priority {
            return Err(Rejection::invalid(format!(
                "both priority class {name} ({}) and priority {number} are asked for",
                class.priority
            ))
            .allowed("one of them"));
        }
        if let Some(restriction) = self.restriction(class) {
            return Err(self.with_allowed_classes(Rejection::refused(format!(
                "priority class {name} is {restriction}"
            ))));
        }
        Ok((name, class))
    }

    /// Returns the lowest permitted class whose priority is at least `number`.
    fn by_number(&self, number: i32) -> Result<(&'a str, &'a PriorityClass), Rejection> {
        if let Some(found) = self
            .allowed_classes()
            .into_iter()
            .find(|(_, class)| number <= class.priority)
        {
            return Ok(found);
        }
        let message = match self.allowed_classes().last() {
            Some((name, class)) => format!(
                "priority {number} is above {name} ({}), the highest class open to you",
                class.priority
            ),
            None => format!("priority {number} is of no class that is open to you"),
        };
        Err(self.with_allowed_classes(Rejection::refused(message)))
    }

    /// Returns the classes that the submitter may use, lowest first.
    fn allowed_classes(&self) -> Vec<(&'a str, &'a PriorityClass)> {
        let mut allowed: Vec<(&str, &PriorityClass)> = self
            .context
            .policy
            .priority_classes
            .iter()
            .filter(|(_, class)| self.restriction(class).is_none())
            .map(|(name, class)| (name.as_str(), class))
            .collect();
        allowed.sort_by_key(|(name, class)| (class.priority, *name));
        allowed
    }

    fn with_allowed_classes(&self, rejection: Rejection) -> Rejection {
        let allowed = self.allowed_classes();
        let Some((highest, class)) = allowed.last() else {
            return rejection.allowed("no priority class is open to you").hint(
                "ask an administrator for access to a class: platform policy set --priority-class",
            );
        };
        let labels: Vec<String> = allowed
            .iter()
            .map(|(name, class)| format!("{name} ({})", class.priority))
            .collect();
        rejection
            .allowed(format!(
                "{}, or a number up to {}",
                labels.join(", "),
                class.priority
            ))
            .hint(format!(
                "use an allowed class, such as --priority {highest}; see the restrictions with: platform \
                 policy show"
            ))
    }

    /// Describes the restriction that bars this submitter or tenant from a class, if any.
    fn restriction(&self, class: &PriorityClass) -> Option<String> {
        if let Some(needed) = class.role
            && !self.role.includes(needed)
        {
            return Some(format!(
                "for a {} and above, and you are a {}",
                needed.as_str(),
                self.role.as_str()
            ));
        }
        let charged = &self.context.tenant.name;
        let is_tenant_allowed = class.tenants.is_empty()
            || tenant_and_ancestors(self.context.tenants, charged)
                .any(|ancestor| class.tenants.contains(&ancestor.name));
        (!is_tenant_allowed).then(|| {
            format!(
                "for runs of {}, and this one is charged to {charged}",
                list(class.tenants.iter().map(TenantName::as_str))
            )
        })
    }
}

pub fn check_classes(policy: &Policy, tenants: &TenantTree) -> Result<(), Rejection> {
    let classes = &policy.priority_classes;
    if classes.len() > MAX_CLASSES {
        return Err(
            Rejection::invalid(format!("too many priority classes: {}", classes.len()))
                .allowed(format!("up to {MAX_CLASSES}")),
        );
    }
    for (name, class) in classes {
        // Require a leading letter, so that a class name cannot be mistaken for a priority number.
        if !is_name(name) || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
            return Err(
                Rejection::invalid(format!("priority class {name:?} is not valid")).allowed(
                    "1 to 63 lower-case letters, digits, '-', '_' or '.', beginning with a letter",
                ),
            );
        }
        if !(-PRIORITY_BOUND..=PRIORITY_BOUND).contains(&class.priority) {
            return Err(Rejection::invalid(format!(
                "priority class {name}={} is out of range",
                class.priority
            ))
            .allowed(format!("-{PRIORITY_BOUND} to {PRIORITY_BOUND}")));
        }
        if let Some(role) = class.role
            && (!Role::PlatformAdmin.includes(role) || !role.includes(Role::Member))
        {
            return Err(Rejection::invalid(format!(
                "priority class {name} requires a role that cannot submit runs: {}",
                role.as_str()
            ))
            .allowed("member, tenant-admin, platform-admin"));
        }
        if let Some(unknown) = class
            .tenants
            .iter()
            .find(|tenant| !tenants.contains_key(*tenant))
        {
            return Err(Rejection::invalid(format!(
                "priority class {name} is for tenant {unknown}, which does not exist"
            ))
            .allowed(list(tenants.keys().map(TenantName::as_str)))
            .hint("see the tenants with: platform tenants list"));
        }
    }
    Ok(())
}
