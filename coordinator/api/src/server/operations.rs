//! Declares API operations: method, path, handler, access rule and documentation.

use crate::server::App;
use crate::server::boxed_handler::on;
use crate::server::schema::{DescribeHandler, OperationSchemas};
use axum::Router;
use axum::handler::Handler;
use axum::routing::MethodFilter;
use platform_spec::Role;

/// Who may call an operation. Handlers enforce the rule, and a test calls each operation with every role.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Access {
    /// At least this role, in any tenant.
    Anyone(Role),
    /// At least this role, in the resource's tenant.
    Tenant(Role),
    /// The resource's creator and the administrators of its tenant.
    Owner,
    /// The resource's creator and platform administrators.
    User,
    /// The run itself, authenticated by its run token.
    OwnRun,
    /// Gateways only.
    Gateways,
    /// Provisioners and platform administrators.
    Provisioners,
    /// Coordinators and agents, authenticated by client certificate.
    Certified,
    /// No authentication required.
    Open,
}

/// An OpenAPI tag. The reference has a section for each, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Runs,
    Workspaces,
    Tracking,
    DataSets,
    Pipelines,
    Notifications,
    Deployments,
    Costs,
    Nodes,
    Tenants,
    Users,
    Support,
    Scheduler,
    Cluster,
    Provisioners,
    Gateways,
    Files,
    Monitoring,
}

impl Subject {
    pub fn title(self) -> &'static str {
        match self {
            Self::Runs => "Runs",
            Self::Workspaces => "Workspaces",
            Self::Tracking => "Tracking and models",
            Self::DataSets => "Data sets",
            Self::Pipelines => "Pipelines and schedules",
            Self::Notifications => "Notifications",
            Self::Deployments => "Deployments",
            Self::Costs => "Costs and use",
            Self::Nodes => "Nodes",
            Self::Tenants => "Tenants, quotas and policy",
            Self::Users => "Users and audit",
            Self::Support => "Support",
            Self::Scheduler => "Scheduler",
            Self::Cluster => "Cluster",
            Self::Provisioners => "Provisioners",
            Self::Gateways => "Gateways",
            Self::Files => "Files",
            Self::Monitoring => "Monitoring",
        }
    }
}

pub struct Operation {
    /// OpenAPI operation id. Must never change, because generated clients use it as a method name.
    pub id: &'static str,
    pub subject: Subject,
    pub method: &'static str,
    /// Path, with its parameters in braces.
    pub path: &'static str,
    pub access: Access,
    /// Documentation: a summary line, followed by details.
    pub text: &'static [&'static str],
}

impl Operation {
    /// Returns the new ID and path of a renamed operation, as shown in the documentation. The platform's own clients
    /// keep calling the old path, because older coordinators know only that path.
    pub fn renamed(&self) -> Option<(&'static str, &'static str)> {
        Some(match self.path {
            "/v1/runs/{run}/enter" => ("exec_in_run", "/v1/runs/{run}/exec"),
            "/v1/policy/sign-on" => ("set_sso", "/v1/policy/sso"),
            "/v1/sign-on" => ("show_sso", "/v1/sso"),
            "/v1/sign-on/start" => ("start_sso", "/v1/sso/start"),
            "/v1/sign-on/logins" => ("begin_sso_login", "/v1/sso/logins"),
            "/v1/sign-on/tokens" => ("complete_sso_login", "/v1/sso/tokens"),
            _ => return None,
        })
    }
}

/// Registers a handler's request and response types in the OpenAPI document.
pub type Describe = fn(&mut OperationSchemas<'_>);

/// A group of operations and their handlers, without middleware.
#[derive(Default)]
pub struct Routes {
    router: Router<App>,
    /// Each operation with the function that registers its types.
    pub operations: Vec<(Operation, Describe)>,
}

impl Routes {
    /// Adds an operation. GET routes also serve HEAD.
    pub fn on<H, T, D>(mut self, method: MethodFilter, handler: H, operation: Operation) -> Self
    where
        H: Handler<T, App> + DescribeHandler<D>,
    {
        let handler = on(method, handler);
        if let Some((_, path)) = operation.renamed() {
            self.router = self.router.route(path, handler.clone());
        }
        self.router = self.router.route(operation.path, handler);
        self.operations.push((operation, H::describe));
        self
    }

    pub fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.operations.extend(other.operations);
        self
    }

    pub fn into_router(self) -> Router<App> {
        self.router
    }
}

/// Builds [`Routes`] from rows of `ID = METHOD PATH, ACCESS => HANDLER;` under their [`Subject`]. The doc comment of a
/// row appears in the OpenAPI document and in docs/reference/http.md, with its first line as the summary.
macro_rules! routes {
    ($($subject:ident: $(
        $(#[doc = $text:literal])+
        $id:ident = $method:ident $path:expr, $access:expr => $handler:expr;
    )+)+) => {
        $crate::server::operations::Routes::default()$($(.on(
            axum::routing::MethodFilter::$method,
            $handler,
            $crate::server::operations::Operation {
                id: stringify!($id),
                subject: $crate::server::operations::Subject::$subject,
                method: stringify!($method),
                path: $path,
                access: $access,
                text: &[$($text),+],
            },
        ))+)+
    };
}
pub(crate) use routes;
