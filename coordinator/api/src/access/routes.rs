//! The HTTP operations for logins, tokens, secrets and the audit log.

use super::{
    audit, browser, inference, invitations, logins, memberships, offboarding, secrets, sessions,
    sso, tokens, users,
};
use crate::server::operations::Access::{Anyone, Gateways, Open, Owner, Tenant};
use crate::server::operations::{Routes, routes};
use crate::server::paths;
use platform_proto::http::SSO_CALLBACK_PATH;
use platform_spec::Role::{Member, PlatformAdmin, TenantAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Workspaces:
        /// Create a one-time link that opens a workspace in a browser
        link_to_workspace = POST "/v1/workspaces/{workspace}/link", Anyone(Member) => browser::link_to_workspace;

        Deployments:
        /// Create a one-time link that opens a service in a browser
        link_to_service = POST "/v1/deployments/{model}/link", Tenant(Viewer) => browser::link_to_service;
        /// Try a request to a model
        /// Sends up to 4 MiB of JSON through a gateway, as the caller, and streams the body of the response. It is
        /// aborted after 16 MiB or 5 minutes. An error of the model or the gateway gives status 424. Applications should
        /// call the model's own URL.
        invoke_model = POST "/v1/deployments/{model}/invoke", Tenant(Viewer) => inference::invoke;

        Tenants:
        /// List the secrets of a tenant, without their values
        list_secrets = GET "/v1/tenants/{tenant}/secrets", Tenant(Member) => secrets::list;
        /// Create or replace a secret
        set_secret = PUT "/v1/tenants/{tenant}/secrets/{secret}", Tenant(Member) => secrets::set;
        /// Remove a secret
        remove_secret = DELETE "/v1/tenants/{tenant}/secrets/{secret}", Tenant(Member) => secrets::remove;
        /// Configure the SSO provider and group mapping, or disable SSO
        /// The mapping applies immediately to all existing accounts.
        set_sign_on = PUT "/v1/policy/sign-on", Anyone(PlatformAdmin) => sso::set;

        Users:
        /// Show the authenticated user
        show_caller = GET "/v1/whoami", Anyone(Viewer) => tokens::whoami;
        /// Record a login in the audit log and return the user
        log_in = POST "/v1/login", Anyone(Viewer) => invitations::login;
        /// Create a one-time code that starts a console session
        create_session_code = POST "/v1/session/codes", Anyone(Viewer) => sessions::create_code;
        /// Invite people to a tenant
        /// Each invitee gets an access token of their own, with the role `member`.
        create_invitation = POST "/v1/invitations", Anyone(TenantAdmin) => invitations::create;
        /// List the users of the caller's tenants
        list_users = GET "/v1/users", Anyone(Viewer) => users::list;
        /// List access tokens
        /// Users see their own tokens, tenant administrators those of their tenants, platform administrators all.
        list_tokens = GET "/v1/tokens", Anyone(Viewer) => tokens::tokens;
        /// Create an access token
        /// It has at most the caller's rights. It ends with the caller's access, unless they are a platform administrator.
        create_token = POST "/v1/tokens", Tenant(Viewer) => tokens::create_token;
        /// Show an access token, and the tokens that would be revoked with it
        show_token = GET "/v1/tokens/{token}", Owner => tokens::show_token;
        /// Renew an access token
        /// Only platform administrators can extend their own access.
        renew_token = POST "/v1/tokens/{token}/renew", Owner => tokens::renew_token;
        /// Revoke an access token
        revoke_token = DELETE "/v1/tokens/{token}", Owner => tokens::revoke_token;
        /// Add a person to a further tenant, or change their role there
        /// For people without SSO. Revoking their access to that tenant ends the membership.
        grant_membership = PUT "/v1/people/{user}/tenants/{tenant}", Anyone(PlatformAdmin) => memberships::grant;
        /// Revoke all of a user's access
        /// Revokes their tokens, sessions and invitations, pauses their schedules and removes their notification channels.
        revoke_access = DELETE "/v1/people/{user}/access", Tenant(TenantAdmin) => offboarding::revoke;
        /// Show the SSO settings that are not part of the policy
        show_sso_options = GET "/v1/sso/options", Anyone(Viewer) => sso::options;
        /// Show the claims of an SSO login and the role they map to
        /// Begin the login with `online_only`. No account or token is created.
        test_sso = POST "/v1/sso/test", Anyone(PlatformAdmin) => logins::test;
        /// List SSO accounts
        list_accounts = GET "/v1/accounts", Anyone(PlatformAdmin) => sso::accounts;
        /// Link a user name to an SSO identity
        link_account = POST "/v1/accounts/link", Anyone(PlatformAdmin) => sso::link;
        /// Revoke the tokens of an SSO account
        revoke_account = POST "/v1/accounts/revoke", Anyone(PlatformAdmin) => sso::revoke;
        /// Read the audit log
        /// Platform administrators and auditors see all entries, others their own.
        read_audit_log = GET "/v1/audit", Anyone(Viewer) => audit::page;

        Gateways:
        /// Exchange the code of a one-time link for a browser session
        begin_browser_session = POST "/v1/routes/sessions", Gateways => browser::begin_session;
        /// Show the user of a browser session
        check_browser_session = POST paths::CHECK_SESSION, Gateways => browser::check_session;
    }
}

pub(crate) fn tokenless_routes() -> Routes {
    routes! {
        Users:
        /// Accept an invitation, and get an access token
        accept_invitation = POST "/v1/invitations/accept", Open => invitations::accept;
        /// Start a console session with a token or a code
        /// The response sets a cookie that is equivalent to the token. Requests other than GET need the header
        /// `X-Platform-Console`, too.
        begin_session = POST "/v1/session", Open => sessions::begin;
        /// End the console session
        end_session = DELETE "/v1/session", Open => sessions::end;
        /// Check whether SSO is enabled
        show_sign_on = GET "/v1/sign-on", Open => logins::offer;
        /// Redirect a browser to the SSO provider to start a console session
        start_sign_on = GET logins::START_PATH, Open => logins::start;
        /// Handle the redirect from the SSO provider
        return_from_sign_on = GET SSO_CALLBACK_PATH, Open => logins::callback;
        /// Start a client login with a browser or a device code
        /// With `port`, the browser is redirected to `http://127.0.0.1:PORT/sign-on` when the person has logged in.
        begin_login = POST "/v1/sign-on/logins", Open => logins::begin;
        /// Complete a client login and get an access token
        complete_login = POST "/v1/sign-on/tokens", Open => logins::complete;
    }
}
