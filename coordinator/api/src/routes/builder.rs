//! Operations by method and path: what answers them, who may call them, and what the API's description says of them.

use crate::server::App;
use crate::server::boxed_handler::on;
use crate::server::schema::{DescribeHandler, OperationSchemas};
use axum::Router;
use axum::handler::Handler;
use axum::routing::MethodFilter;
use platform_spec::Role;

/// Who may call an operation. Handlers enforce it, and a test asks each operation as every role.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Access {
    /// Everybody of this role or above, of whatever tenant.
    Anyone(Role),
    /// This role or above in the tenant that the thing belongs to.
    Tenant(Role),
    /// Who made the thing, and administrators of its tenant.
    Owner,
    /// Who made the thing alone.
    User,
    /// The run itself, by the token that the platform gave it.
    OwnRun,
    /// Gateways alone.
    Gateways,
    /// Coordinators and agents, by their certificate.
    Certified,
    /// Whoever can reach the port.
    Open,
}

/// One operation.
pub struct Operation {
    /// Name of the operation in generated clients. Never change it: programs call it.
    pub id: &'static str,
    /// Heading under which it is described.
    pub subject: &'static str,
    /// HTTP method, in capitals.
    pub method: &'static str,
    /// Path, with its parameters in braces.
    pub path: &'static str,
    /// Who may call it.
    pub access: Access,
    /// A summary in the first line, and details in the others.
    pub text: &'static [&'static str],
}

impl Operation {
    /// The documented id and path, if they differ from the released ones. Our own clients keep calling the released
    /// path, which older coordinators know.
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

/// Adds what a handler takes and returns to the types of a document.
pub type Describe = fn(&mut OperationSchemas<'_>);

/// Operations and what serves them, without the layers that they have in common.
#[derive(Default)]
pub struct Routes {
    router: Router<App>,
    /// Each operation with what its handler takes and returns.
    pub operations: Vec<(Operation, Describe)>,
}

impl Routes {
    /// Adds an operation. A GET answers HEAD, too.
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

    /// What serves them.
    pub fn into_router(self) -> Router<App> {
        self.router
    }
}

/// [`Routes`] from a table: `ID = METHOD PATH, ACCESS => HANDLER;` below a comment that users read.
macro_rules! routes {
    ($($subject:literal: $(
        $(#[doc = $text:literal])+
        $id:ident = $method:ident $path:expr, $access:expr => $handler:expr;
    )+)+) => {
        $crate::routes::builder::Routes::default()$($(.on(
            axum::routing::MethodFilter::$method,
            $handler,
            $crate::routes::builder::Operation {
                id: stringify!($id),
                subject: $subject,
                method: stringify!($method),
                path: $path,
                access: $access,
                text: &[$($text),+],
            },
        ))+)+
    };
}
pub(crate) use routes;
