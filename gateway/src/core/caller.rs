//! An authenticated caller, and the versions that it may call.

use http::HeaderValue;
use platform_proto::http::VersionRoute;
use platform_spec::Role;
use std::hash::{DefaultHasher, Hash, Hasher as _};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Whether the role is `member` or above, as a workspace requires.
    pub may_run_code: bool,
    is_platform_admin: bool,
    /// Tenant whose rate limit and access apply.
    pub tenant: String,
    pub user: String,
    /// `user` and `tenant` as header values, built once per token.
    pub(super) header_values: [HeaderValue; 2],
    /// Hash of `user` and `tenant`.
    pub(super) hash: u64,
}

impl Caller {
    pub fn new(tenant: String, user: String, role: Option<Role>) -> Self {
        let value =
            |name: &String| HeaderValue::try_from(name).unwrap_or(HeaderValue::from_static(""));
        Self {
            may_run_code: role.is_some_and(|role| role.includes(Role::Member)),
            is_platform_admin: role == Some(Role::PlatformAdmin),
            header_values: [&user, &tenant].map(value),
            hash: shared_hash((&user, &tenant)),
            tenant,
            user,
        }
    }
}

/// Returns whether a version exists for `caller`, which is `None` for an unauthenticated client.
pub fn is_visible(version: &VersionRoute, caller: Option<&Caller>) -> bool {
    version.allowed_tenants.as_ref().is_none_or(|tenants| {
        caller.is_some_and(|caller| caller.is_platform_admin || tenants.contains(&caller.tenant))
    })
}

/// Returns a hash on which all gateways of a release agree.
pub(super) fn shared_hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
