//! Sends a message by SMTP.
//!
//! The mail server may have an internal address, because only an administrator can configure it. Requiring it to be in
//! the allowed networks would open all of its ports to users' webhooks.

use crate::error::{DeliveryError, Retry, with_timeout};
use crate::message::Message;
use crate::oauth::OAuthClient;
use lettre::Address;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

/// Maximum length of the host, sender and user settings. This is the RFC 5321 limit for an e-mail address.
const MAX_SETTING_BYTES: usize = 254;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for everything up to the login. Giving up at this stage cannot duplicate a message.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the envelope and the message. The confirmation alone may take ten minutes (RFC 5321, section
/// 4.5.3.2.6), and a client that gives up sooner delivers the message twice.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An SMTP server. It holds a password, so it has no `Debug`.
pub struct MailServer {
    pub host: String,
    pub port: u16,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender: `ml@example.com` or `ML platform <ml@example.com>`.
    pub from: String,
    /// User and password. With `oauth`, the password is the client secret.
    pub login: Option<(String, String)>,
    pub oauth: Option<OAuthClient>,
}

pub(crate) fn parse_address(text: &str) -> Result<Address, DeliveryError> {
    text.parse().map_err(|_| {
        DeliveryError::new(format!("{text:?} is not a valid e-mail address"))
            .hint("give one address, such as ana@example.com")
    })
}

/// Chooses the name for `EHLO`. Relays reject `localhost`, and often any name that is not fully qualified.
fn greeting_name(machine: ClientId, sender_domain: &str) -> ClientId {
    let is_qualified =
        |name: &str| name.is_ascii() && name.contains('.') && !name.starts_with("localhost");
    match &machine {
        ClientId::Domain(name) if is_qualified(name) => machine,
        _ if is_qualified(sender_domain) => ClientId::Domain(sender_domain.to_owned()),
        _ => machine,
    }
}

impl MailServer {
    /// Validates the settings without connecting.
    ///
    /// # Errors
    ///
    /// Fails if a setting is malformed or the password would be sent in clear text.
    pub fn check(&self) -> Result<(), DeliveryError> {
        let (user, password) = self.login.clone().unwrap_or_default();
        let lengths = [self.host.len(), self.from.len(), user.len()];
        if lengths.iter().any(|bytes| *bytes > MAX_SETTING_BYTES) || password.len() > 4096 {
            return Err(DeliveryError::new("a mail server setting is too long").hint(format!(
                "the limit is {MAX_SETTING_BYTES} bytes for host, sender and user, and 4096 for the password"
            )));
        }
        let is_host = self.host.parse::<IpAddr>().is_ok()
            || matches!(url::Host::parse(&self.host), Ok(url::Host::Domain(_)));
        if !is_host {
            let message = format!("{:?} is not a valid host name or address", self.host);
            return Err(DeliveryError::new(message)
                .hint("write it as smtp.example.com, and give the port with --port"));
        }
        self.sender()?;
        if let Some(oauth) = &self.oauth {
            oauth.check()?;
            if self.login.is_none() {
                return Err(DeliveryError::new("OAuth needs a user and a client secret")
                    .hint("give the sender's mailbox with --user"));
            }
        }
        match (self.security.as_str(), &self.login) {
            ("none", Some(_)) => Err(DeliveryError::new(
                "the password would be sent in clear text",
            )
            .hint("use --security starttls or --security tls")),
            ("starttls" | "tls" | "none", _) => Ok(()),
            (other, _) => Err(
                DeliveryError::new(format!("unknown security mode {other:?}"))
                    .hint("use starttls, tls or none"),
            ),
        }
    }

    fn sender(&self) -> Result<Mailbox, DeliveryError> {
        self.from.parse().map_err(|_| {
            DeliveryError::new(format!(
                "the sender {:?} is not a valid e-mail address",
                self.from
            ))
            .hint("write it as ml@example.com or \"ML platform <ml@example.com>\"")
        })
    }

    fn email(&self, to: &str, message: &Message) -> Result<lettre::Message, DeliveryError> {
        let from = self.sender()?;
        // This header suppresses out-of-office replies (RFC 3834).
        let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
        lettre::Message::builder()
            .message_id(Some(format!("<{}@{}>", message.key, from.email.domain())))
            .date(UNIX_EPOCH + Duration::from_micros(message.at_us))
            .from(from)
            .to(parse_address(to)?.into())
            .subject(format!("[platform] {}", message.headline()))
            .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
            .header(ContentType::TEXT_PLAIN)
            .body(message.plain_text())
            .map_err(|error| DeliveryError::new(format!("failed to build the e-mail: {error}")))
    }

    fn failed(&self, error: &SmtpError) -> DeliveryError {
        DeliveryError::new(format!("mail server {}:{}: {error}", self.host, self.port))
    }

    /// Connects, starts TLS and logs in.
    async fn connect(&self) -> Result<AsyncSmtpConnection, DeliveryError> {
        let failed = |error| self.failed(&error);
        let tls = || TlsParameters::new(self.host.clone()).map_err(failed);
        let name = greeting_name(ClientId::default(), self.sender()?.email.domain());
        let implicit_tls = (self.security == "tls").then(tls).transpose()?;
        let address = (self.host.as_str(), self.port);
        let connecting = AsyncSmtpConnection::connect_tokio1(
            address,
            Some(CONNECT_TIMEOUT),
            &name,
            implicit_tls,
            None,
        );
        let mut connection = connecting.await.map_err(failed)?;
        if self.security != "none" && !connection.is_encrypted() {
            connection.starttls(tls()?, &name).await.map_err(failed)?;
        }
        if let Some((user, password)) = self.login.clone() {
            let (mechanisms, secret): (&[Mechanism], _) = match &self.oauth {
                Some(oauth) => (&[Mechanism::Xoauth2], oauth.access_token(&password).await?),
                None => (DEFAULT_MECHANISMS, password),
            };
            let credentials = Credentials::new(user, secret);
            connection
                .auth(mechanisms, &credentials)
                .await
                .map_err(failed)?;
        }
        Ok(connection)
    }

    pub(crate) async fn send(&self, to: &str, message: &Message) -> Result<(), DeliveryError> {
        let email = self.email(to, message)?;
        let mut connection = with_timeout(HANDSHAKE_TIMEOUT, self.connect()).await?;
        let transaction = async {
            let sent = connection.send(email.envelope(), &email.formatted()).await;
            sent.map_err(|error| {
                let mut failure = self.failed(&error);
                // 53x asks for a login or TLS. Keep the message until an administrator has corrected the settings.
                if matches!(error.status().map(u16::from), Some(500..530 | 540..)) {
                    failure.retry = Retry::NotThisMessage;
                }
                failure
            })
        };
        with_timeout(TRANSACTION_TIMEOUT, transaction).await?;
        // The server has accepted the message, so a failure to disconnect must not cause a retry.
        let _ = tokio::time::timeout(QUIT_TIMEOUT, connection.abort()).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Notice;

    fn server() -> MailServer {
        MailServer {
            host: "smtp.example.com".to_owned(),
            port: 587,
            security: "starttls".to_owned(),
            from: "ML platform <ml@example.com>".to_owned(),
            login: Some(("ml".to_owned(), "password".to_owned())),
            oauth: None,
        }
    }

    #[test]
    fn email_is_deterministic_and_prevents_header_injection() {
        let message = Message {
            key: "msg_1".to_owned(),
            at_us: 0,
            dropped: 0,
            notices: vec![Notice {
                at_us: 0,
                topic: "run-ended",
                subject: "run-1".to_owned(),
                title: "größe\r\nBcc: eve@example.com".to_owned(),
                text: String::new(),
            }],
        };
        let email = || {
            server()
                .email("ana@example.com", &message)
                .unwrap()
                .formatted()
        };
        assert_eq!(email(), email());
        let text = String::from_utf8(email()).unwrap();
        let (head, _) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains("Message-ID: <msg_1@example.com>"), "{head}");
        assert!(head.contains("Date: Thu, 01 Jan 1970"), "{head}");
        assert!(!head.contains("\nBcc"), "{head}");
    }

    #[test]
    fn rejects_invalid_settings_with_reason() {
        let error_for = |change: fn(&mut MailServer)| {
            let mut server = server();
            change(&mut server);
            server.check().unwrap_err().message
        };
        assert_eq!(server().check(), Ok(()));
        assert!(error_for(|settings| settings.security = "none".into()).contains("clear text"));
        assert!(
            error_for(|settings| settings.security = "ssl".into())
                .contains("unknown security mode")
        );
        assert!(
            error_for(|settings| settings.host = "smtp.example.com:587".into())
                .contains("not a valid host")
        );
        assert!(
            error_for(|settings| settings.from = "platform".into())
                .contains("not a valid e-mail address")
        );
        assert!(parse_address("ana@example.com, bob@example.com").is_err());
    }

    #[test]
    fn greets_with_a_fully_qualified_name() {
        for (machine, expected) in [
            ("one.corp.example", "one.corp.example"),
            ("one", "example.com"),
            ("localhost.localdomain", "example.com"),
        ] {
            let name = greeting_name(ClientId::Domain(machine.to_owned()), "example.com");
            assert_eq!(name.to_string(), expected);
        }
    }
}
