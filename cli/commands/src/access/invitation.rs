//! `platform invite`, and the link by which newcomers log in.

use clap::Args;
use cli_client::{Client, parse};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{ClusterView, InvitationRequest, TokenCreated};
use serde_json::json;

const SECRET: &str = "invitation=";
const AUTHORITY: &str = "authority=";

/// `platform invite`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  # a link for your own tenant, for a week
  platform invite

  platform invite --tenant nlp --ttl 1d

Newcomers type `platform login LINK`. End an invitation with: platform tokens revoke ID")]
pub struct Invite {
    /// Tenant that newcomers join [default: yours]
    #[arg(long, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// How long the link may be used, by as many as you send it to [default: 7d]
    #[arg(long = "ttl", value_name = "TIME", value_parser = parse::duration_ms)]
    pub ttl_ms: Option<u64>,
}

/// What an invitation's link tells: where the platform is, how its answers are known, and the secret. Browsers keep to
/// themselves what stands behind the `#`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Where the platform answers.
    pub url: String,
    /// SHA-256 of the cluster's authority; absent for a platform on loopback.
    pub authority: Option<String>,
    /// What the platform gives a token for.
    pub secret: String,
}

impl Link {
    /// Reads what [`Link::text`] has written.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let wrong = || {
            Failure::usage(format!("`{text}` is no invitation"))
                .allowed("the whole link that `platform invite` has printed, in quotes")
        };
        let (url, said) = text.trim().split_once('#').ok_or_else(wrong)?;
        let told = |what: &str| said.split('&').find_map(|part| part.strip_prefix(what));
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            authority: told(AUTHORITY).map(str::to_owned),
            secret: told(SECRET).ok_or_else(wrong)?.to_owned(),
        })
    }

    fn text(&self) -> String {
        let Self {
            url,
            authority,
            secret,
        } = self;
        let authority = authority.as_ref();
        let authority = authority.map(|authority| format!("&{AUTHORITY}{authority}"));
        format!("{url}/#{SECRET}{secret}{}", authority.unwrap_or_default())
    }
}

/// `platform invite`.
pub async fn create(client: &Client, printer: &Printer, args: Invite) -> Outcome {
    let cluster: ClusterView = client.get("/v1/cluster").await?;
    let request = InvitationRequest {
        tenant: args.tenant,
        ttl_ms: args.ttl_ms,
    };
    let created: TokenCreated = client.post("/v1/invitations", &request).await?;
    let link = Link {
        url: client.url().to_owned(),
        authority: cluster.authority,
        secret: created.secret,
    };
    let token = created.token;
    let text = link.text();
    printer.result(&json!({"link": text, "token": token}), |_| {
        format!("platform login '{text}'")
    })?;
    let until = token.expires_us.map(amounts::utc).unwrap_or_default();
    printer.note(&format!(
        "whoever types this until {until} becomes a member of {}; end it with: platform tokens revoke {}",
        token.tenant, token.id
    ));
    Ok(exit::DONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_read_as_it_was_written() {
        for authority in [None, Some("5f0c".to_owned())] {
            let link = Link {
                url: "https://one.example:7477,https://two.example:7477".to_owned(),
                authority,
                secret: "a-b_c".to_owned(),
            };
            assert_eq!(Link::parse(&link.text()), Ok(link));
        }
        assert!(Link::parse("https://one.example:7477").is_err());
    }
}
