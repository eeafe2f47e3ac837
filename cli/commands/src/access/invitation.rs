//! `platform invite` and the format of invitation links.

use clap::Args;
use cli_client::{Client, parse};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{ClusterView, InvitationRequest, TokenCreated};
use serde_json::json;

const SECRET_PARAM: &str = "invitation=";
const CA_PARAM: &str = "authority=";

/// `platform invite`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  # a link for your own tenant, for a week
  platform invite

  platform invite --tenant nlp --ttl 1d

New users run `platform login LINK`. Revoke an invitation with: platform tokens revoke ID")]
pub struct Invite {
    /// Tenant that new users join [default: yours]
    #[arg(long, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// Lifetime of the link, which any number of people can use [default: 7d]
    #[arg(long = "ttl", value_name = "TIME", value_parser = parse::duration_ms)]
    pub ttl_ms: Option<u64>,
}

/// An invitation link. The secret and CA fingerprint are in the URL fragment, which browsers do not send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvitationLink {
    pub url: String,
    /// SHA-256 fingerprint of the cluster's CA. `None` for a local server and behind a reverse proxy.
    pub ca_fingerprint: Option<String>,
    /// Invitation secret, which is exchanged for a token.
    pub secret: String,
}

impl InvitationLink {
    /// Parses the output of [`InvitationLink::to_url`].
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = || {
            Failure::usage(format!("invalid invitation link `{text}`"))
                .allowed("the complete link printed by `platform invite`, in quotes")
        };
        let (url, fragment) = text.trim().split_once('#').ok_or_else(invalid)?;
        let param = |prefix: &str| {
            fragment
                .split('&')
                .find_map(|part| part.strip_prefix(prefix))
        };
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            ca_fingerprint: param(CA_PARAM).map(str::to_owned),
            secret: param(SECRET_PARAM).ok_or_else(invalid)?.to_owned(),
        })
    }

    fn to_url(&self) -> String {
        let Self {
            url,
            ca_fingerprint,
            secret,
        } = self;
        let ca_fingerprint = ca_fingerprint.as_ref();
        let ca_fingerprint =
            ca_fingerprint.map(|ca_fingerprint| format!("&{CA_PARAM}{ca_fingerprint}"));
        format!(
            "{url}/#{SECRET_PARAM}{secret}{}",
            ca_fingerprint.unwrap_or_default()
        )
    }
}

pub async fn create(client: &Client, printer: &Printer, args: Invite) -> Outcome {
    let cluster: ClusterView = client.get("/v1/cluster").await?;
    let request = InvitationRequest {
        tenant: args.tenant,
        ttl_ms: args.ttl_ms,
    };
    let created: TokenCreated = client.post("/v1/invitations", &request).await?;
    let link = InvitationLink {
        url: client.url().to_owned(),
        ca_fingerprint: cluster.authority.filter(|_| client.pinned_ca().is_some()),
        secret: created.secret,
    };
    let token = created.token;
    let text = link.to_url();
    printer.result(&json!({"link": text, "token": token}), |_| {
        format!("platform login '{text}'")
    })?;
    let until = token.expires_us.map(amounts::utc).unwrap_or_default();
    printer.note(&format!(
        "anyone who runs this command before {until} becomes a member of {}; revoke the invitation with: platform tokens revoke {}",
        token.tenant, token.id
    ));
    Ok(exit::DONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitation_link_round_trips() {
        for ca_fingerprint in [None, Some("5f0c".to_owned())] {
            let link = InvitationLink {
                url: "https://one.example:7477,https://two.example:7477".to_owned(),
                ca_fingerprint,
                secret: "a-b_c".to_owned(),
            };
            assert_eq!(InvitationLink::parse(&link.to_url()), Ok(link));
        }
        assert!(InvitationLink::parse("https://one.example:7477").is_err());
    }
}
