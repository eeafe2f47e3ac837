//! A row of the access table, common request bodies, and which callers a row allows.

use crate::harness::Caller;
use coordinator_api::server::operations::Access::{
    self, Anyone, Certified, Gateways, Open, OwnRun, Owner, Provisioners, Tenant, User,
};
use platform_spec::Role::{self, PlatformAdmin, TenantAdmin};
use serde_json::{Value, json};

/// Method, path, query, body and required access.
pub type AccessRow = (&'static str, &'static str, &'static str, Value, Access);

pub fn none() -> Value {
    Value::Null
}

pub fn dry() -> Value {
    json!({"dry_run": true})
}

/// Returns `body` as a dry run.
pub fn change(mut body: Value) -> Value {
    body["dry_run"] = true.into();
    body
}

impl Caller {
    pub fn is_allowed(&self, access: Access) -> bool {
        let in_tenant = self.tenant == "nlp" || self.role == PlatformAdmin;
        match access {
            Anyone(min_role) => self.role.includes(min_role),
            Tenant(min_role) => in_tenant && self.role.includes(min_role),
            Owner => in_tenant && (self.name == "owner" || self.role.includes(TenantAdmin)),
            User => self.name == "owner" || self.role == PlatformAdmin,
            Gateways => self.role == Role::Gateway,
            Provisioners => matches!(self.role, Role::Provisioner | PlatformAdmin),
            Certified | OwnRun => false,
            Open => true,
        }
    }
}
