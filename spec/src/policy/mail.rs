//! Mail server settings that the HTTP API and the replicated state share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The OAuth client with which the platform logs in to the mail server (client credentials grant and XOAUTH2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MailOAuth {
    /// HTTPS URL of the identity provider's token endpoint.
    pub token_url: String,
    /// Client id of the platform at the identity provider.
    pub client_id: String,
    /// Scope to request, such as `https://outlook.office365.com/.default`.
    pub scope: String,
}
