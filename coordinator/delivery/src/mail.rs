//! Sends a message by SMTP.
//!
//! The mail server may have an internal address, because only an administrator can configure it. Requiring it to be in
//! the allowed networks would open all of its ports to users' webhooks.

use crate::error::DeliveryError;
use crate::message::Message;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Tls, TlsParameters};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

/// Maximum length of the host, sender and user settings. This is the RFC 5321 limit for an e-mail address.
const MAX_SETTING_BYTES: usize = 254;

/// An SMTP server. It holds a password, so it has no `Debug`.
pub struct MailServer {
    pub host: String,
    pub port: u16,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender: `ml@example.com` or `ML platform <ml@example.com>`.
    pub from: String,
    /// User and password.
    pub login: Option<(String, String)>,
}

pub(crate) fn parse_address(text: &str) -> Result<Address, DeliveryError> {
    text.parse().map_err(|_| {
        DeliveryError::new(format!("{text:?} is not a valid e-mail address"))
            .hint("give one address, such as ana@example.com")
    })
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

    pub(crate) async fn send(&self, to: &str, message: &Message) -> Result<(), DeliveryError> {
        let failed = |error: lettre::transport::smtp::Error| {
            DeliveryError::new(format!("mail server {}:{}: {error}", self.host, self.port))
        };
        let parameters = || TlsParameters::new(self.host.clone()).map_err(failed);
        let tls = match self.security.as_str() {
            "none" => Tls::None,
            "tls" => Tls::Wrapper(parameters()?),
            _ => Tls::Required(parameters()?),
        };
        let mut server = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&self.host)
            .port(self.port)
            .tls(tls);
        if let Some((user, password)) = self.login.clone() {
            server = server.credentials(Credentials::new(user, password));
        }
        let server: AsyncSmtpTransport<Tokio1Executor> = server.build();
        let sent = server.send(self.email(to, message)?).await;
        sent.map(drop).map_err(failed)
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
}
