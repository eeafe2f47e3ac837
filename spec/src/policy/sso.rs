//! Settings of single sign-on through an OpenID Connect provider, and what the provider reports about a user.

use crate::dual::dual_struct;
use crate::{Role, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

dual_struct! {
    /// SSO provider settings and group mapping.
    pub struct SignOnPolicy = from(stored);

    /// SSO provider settings and group mapping, as stored in the log.
    #[derive(Eq, Default)]
    pub struct SignOnSettings = from_wire(wire);

    shared {
        /// Issuer URL of the provider.
        pub issuer: String,
        /// Client id of the platform at the provider.
        pub client_id: String,
        /// URL at which browsers reach the platform. The OAuth redirect URL is this URL plus `/v1/sign-on/callback`.
        pub public_url: String,
        /// OAuth scopes to request besides `openid`. If sent empty, defaults to whichever of `profile`, `email`,
        /// `groups` and `offline_access` the provider supports.
        pub scopes: Vec<String>,
        /// The OpenID Connect `prompt` parameter for browser logins. Not sent if empty.
        pub prompt: String,
        /// OpenID Connect claim (identity field) from which a new account gets its user name.
        pub user_claim: String,
        /// OpenID Connect claim (identity field) that lists a user's groups.
        pub groups_claim: String,
        /// How long a platform token stays valid after the SSO provider last confirmed the user's identity.
        pub token_life_ms: u64,
    }
    wire {
        /// Group mappings. A user belongs to the tenant of each matching entry. The entry with the highest role gives
        /// their home tenant; the first one wins ties.
        pub groups: Vec<GroupMapping> = stored.groups.iter().map(Into::into).collect(),
    }
    stored {
        /// The mapping of groups to tenants and roles.
        pub groups: Vec<GroupRule> = wire.groups.into_iter().map(GroupRule::from_wire).collect::<Result<_, _>>()?,
    }
}

impl SignOnSettings {
    /// Returns the matching rule with the highest role. The first one wins ties.
    pub fn rule_for(&self, groups: &BTreeSet<String>) -> Option<&GroupRule> {
        // Iterate in reverse so that the first rule wins ties: `max_by_key` returns the last maximum.
        let matching = self.groups.iter().rev();
        let matching = matching.filter(|rule| groups.contains(&rule.group));
        matching.max_by_key(|rule| rule.role)
    }
}

/// Further SSO settings.
// They are not part of `SignOnPolicy`, because released clients reject a policy with unknown fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SsoOptions {
    /// Additional parameters of the request that starts a login, such as `audience`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub auth_params: BTreeMap<String, String>,
    /// Client id for device logins. If absent, they use the client id and secret of browser logins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_client_id: Option<String>,
    /// How long a user's tokens, schedules and runs keep access after the provider last confirmed the user. Defaults
    /// to 7 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_unconfirmed_ms: Option<u64>,
}

impl SsoOptions {
    /// Removes the settings that apply to one provider only.
    pub fn forget_provider(&mut self) {
        self.auth_params.clear();
        self.device_client_id = None;
    }

    /// Returns `max_unconfirmed_ms` or its default, which outlasts a client secret that expires on a long weekend.
    pub fn unconfirmed_limit_ms(&self) -> u64 {
        self.max_unconfirmed_ms.unwrap_or(7 * 24 * 3_600 * 1000)
    }
}

const GROUP_ROLES: &str = "viewer, member, tenant-admin, platform-admin, auditor";

dual_struct! {
    /// Tenant and role of the members of a group.
    pub struct GroupMapping = from(stored);

    /// The tenant and role of the members of one group.
    #[derive(Eq)]
    pub struct GroupRule = from_wire(wire), check Role::from_wire(&wire.role, GROUP_ROLES);

    shared {
        /// The group, exactly as the provider names it.
        pub group: String,
    }
    wire {
        /// Tenant to which the group's members belong.
        pub tenant: String = stored.tenant.to_string(),
        /// `viewer`, `member`, `tenant-admin`, `platform-admin` or `auditor`.
        pub role: String = stored.role.as_str().to_owned(),
    }
    stored {
        /// Tenant to which the group's members belong.
        pub tenant: TenantName = wire.tenant.parse()?,
        /// Role that the group's members get.
        pub role: Role = Role::from_wire(&wire.role, GROUP_ROLES)?,
    }
}

/// The settings that need `OPERATIONS_LEVEL`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct SsoExtension {
    pub options: SsoOptions,
    pub sealed_device_secret: Option<Vec<u8>>,
}

/// User attributes reported by the identity provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The user's stable id at the provider.
    pub subject: String,
    pub email: Option<String>,
    pub name: Option<String>,
    pub groups: BTreeSet<String>,
}

/// Why refreshes of an account have failed since its last confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshFailure {
    pub error: String,
    /// Whether the provider declined to confirm this user, as opposed to an outage or a wrong client secret.
    pub declined: bool,
}
