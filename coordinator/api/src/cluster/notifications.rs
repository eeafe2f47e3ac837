//! Notification channels, the mail server, and the private networks that webhooks may reach.

use crate::server::{ApiError, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_core::commands::{AllowNetwork, Command, RemoveChannel, SetChannel, SetMailServer};
use coordinator_core::notifications::{
    Channel, ChannelKey, ChannelOwner, ChannelTarget, MailSettings, Topic,
};
use coordinator_core::state::State;
use coordinator_delivery::{DeliveryError, Destination, MailServer, Message, Notice};
use coordinator_services::channels::{self, Receiver};
use platform_proto::http::{
    ChannelList, ChannelRequest, ChannelTest, ChannelView, MailServerRequest, MailServerView,
    NetworkRequest, NotificationSettings,
};
use platform_spec::{Role, TenantName, UserName};
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;

/// A mail server may take minutes, but clients wait only 60 s for a response.
const TEST_TIMEOUT: Duration = Duration::from_secs(50);

/// Selects the channel's owner.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnerQuery {
    /// For platform administrators: `team`, or a user and tenant such as `ana@nlp`. Defaults to the caller.
    owner: Option<String>,
}

/// Options for listing channels.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChannelsQuery {
    /// For platform administrators: also list the channels of other users.
    #[serde(default)]
    all: bool,
}

/// Returns the caller as a channel owner. Rejects run tokens, because a channel would outlive the run.
fn caller_as_owner(identity: &Identity) -> Result<ChannelOwner, ApiError> {
    match identity.run() {
        Some(run) => Err(ApiError::forbidden(format!(
            "the token of {run} cannot use notification channels"
        ))
        .hint("use a token of your own")),
        None => Ok(ChannelOwner::User(
            identity.user.clone(),
            identity.tenant.clone(),
        )),
    }
}

fn channel_key(
    identity: &Identity,
    name: String,
    query: &OwnerQuery,
) -> Result<ChannelKey, ApiError> {
    let own = caller_as_owner(identity)?;
    let owner = match query
        .owner
        .as_deref()
        .map(|text| (text, text.split_once('@')))
    {
        None => own.clone(),
        Some(("team", _)) => ChannelOwner::PlatformTeam,
        Some((_, Some((user, tenant)))) => {
            ChannelOwner::User(UserName::new(user)?, TenantName::new(tenant)?)
        }
        Some((other, None)) => {
            return Err(ApiError::invalid(format!("invalid owner {other:?}"))
                .allowed("team, or a user with their tenant, such as ana@nlp"));
        }
    };
    if owner != own {
        identity.require(Role::PlatformAdmin)?;
    }
    Ok(ChannelKey { owner, name })
}

fn view(state: &State, channel: &Channel) -> ChannelView {
    let (queue, failure) = (&channel.queue, channel.queue.failure.as_ref());
    let role = state.role_of_owner(&channel.key.owner, coordinator_driver::now_us());
    let status = match (role, failure, queue.undelivered()) {
        (None, ..) => "no-access",
        _ if channel.is_disabled() => "disabled",
        (_, Some(_), _) if queue.sending.is_none() => "rejected",
        (_, Some(_), _) => "failing",
        (_, None, 0) => "idle",
        _ => "sending",
    };
    ChannelView {
        name: channel.key.name.clone(),
        owner: channel.key.owner.to_string(),
        kind: channel.target.kind.clone(),
        to: channel.target.shown.clone(),
        topics: channel
            .topics
            .iter()
            .map(|one| one.as_str().to_owned())
            .collect(),
        state: status.to_owned(),
        waiting: queue.undelivered(),
        dropped: queue.dropped(),
        delivered_us: queue.delivered_us,
        failing_since_us: failure.map(|one| one.since_us),
        error: failure.map(|one| one.error.clone()),
    }
}

fn find_channel(state: &State, key: &ChannelKey) -> Result<Json<ChannelView>, ApiError> {
    Ok(Json(view(
        state,
        state.notifications().channel_by_key(key)?,
    )))
}

fn topics(names: &[String], owner: &ChannelOwner, level: u32) -> Result<Vec<Topic>, ApiError> {
    let known = Topic::ALL.map(Topic::as_str);
    if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(
            ApiError::invalid(format!("unknown topic {unknown:?}")).allowed(known.join(", "))
        );
    }
    if names.is_empty() {
        return Ok(owner.default_topics(level.max(platform_spec::PEOPLE_LEVEL)));
    }

    let chosen = Topic::ALL
        .into_iter()
        .filter(|topic| names.iter().any(|name| name == topic.as_str()));
    Ok(chosen.collect())
}

fn destination(request: &ChannelRequest) -> Result<Destination, ApiError> {
    let address = request.address.trim().to_owned();
    match (request.kind.as_str(), request.secret.clone()) {
        ("slack", None) => Ok(Destination::Slack { url: address }),
        ("teams", None) => Ok(Destination::Teams { url: address }),
        ("email", None) => Ok(Destination::Email { address }),
        ("webhook", Some(secret)) => Ok(Destination::Webhook {
            url: address,
            secret,
        }),
        (kind, secret) => {
            let with = if secret.is_some() { "with" } else { "without" };
            Err(ApiError::invalid(format!(
                "cannot create a channel of kind {kind:?} {with} a secret"
            ))
            .allowed("slack, teams or email without a secret, webhook with one"))
        }
    }
}

/// GET /v1/notifications/channels. Lists the caller's channels. Platform administrators can also list others'.
pub async fn list(
    Call { app, identity }: Call,
    Query(ChannelsQuery { all }): Query<ChannelsQuery>,
) -> Result<Json<ChannelList>, ApiError> {
    let own = caller_as_owner(&identity)?;
    if all {
        identity.require(Role::PlatformAdmin)?;
    }
    let is_listed = |channel: &&Channel| match &channel.key.owner {
        ChannelOwner::PlatformTeam => identity.role.includes(Role::PlatformAdmin),
        owner => all || *owner == own,
    };
    let channels = app.driver.read(|state| {
        let listed = state.notifications().channels.iter().filter(is_listed);
        listed.map(|channel| view(state, channel)).collect()
    });
    Ok(Json(ChannelList { channels }))
}

/// GET /v1/notifications/channels/{channel}. Returns one chat, e-mail or webhook channel.
pub async fn show(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(query): Query<OwnerQuery>,
) -> Result<Json<ChannelView>, ApiError> {
    let key = channel_key(&identity, name, &query)?;
    app.driver.read(|state| find_channel(state, &key))
}

/// PUT /v1/notifications/channels/{channel}. Creates or replaces a chat, e-mail or webhook channel.
pub async fn set(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(query): Query<OwnerQuery>,
    idempotency_key: IdempotencyKey,
    Json(request): Json<ChannelRequest>,
) -> Result<Json<ChannelView>, ApiError> {
    let key = channel_key(&identity, name, &query)?;
    let topics = app
        .driver
        .read(|state| topics(&request.topics, &key.owner, state.rules()))?;
    let destination = destination(&request)?;
    let settings = app
        .driver
        .read(|state| channels::settings(state, &app.cipher));
    let target = ChannelTarget {
        kind: request.kind,
        shown: destination.check(&settings).await?,
        sealed: channels::encrypt_destination(&app.cipher, &destination)?,
    };
    let command = Command::SetChannel(SetChannel {
        key: key.clone(),
        target,
        topics,
        replace: request.replace,
    });
    app.propose(&identity, idempotency_key.validate()?, command)
        .await?;
    app.driver.read(|state| find_channel(state, &key))
}

/// DELETE /v1/notifications/channels/{channel}. Removes and returns a channel, dropping its undelivered messages.
pub async fn remove(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(query): Query<OwnerQuery>,
    idempotency_key: IdempotencyKey,
) -> Result<Json<ChannelView>, ApiError> {
    let key = channel_key(&identity, name, &query)?;
    let removed = app.driver.read(|state| find_channel(state, &key))?;
    let command = Command::RemoveChannel(RemoveChannel { key });
    app.propose(&identity, idempotency_key.validate()?, command)
        .await?;
    Ok(removed)
}

/// POST /v1/notifications/channels/{channel}/test. Sends a test message immediately, without retries.
pub async fn test(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(query): Query<OwnerQuery>,
) -> Result<Json<ChannelTest>, ApiError> {
    let key = channel_key(&identity, name, &query)?;
    let receiver = app.driver.read(|state| {
        let channel = state.notifications().channel_by_key(&key);
        channel.map(|channel| Receiver::new(state, &app.cipher, channel))
    })?;
    let at_us = coordinator_driver::now_us();
    let message = Message {
        key: format!(
            "msg_{}",
            coordinator_services::credentials::secrets::random_hex::<16>()?
        ),
        at_us,
        dropped: 0,
        notices: vec![Notice {
            at_us,
            topic: "test",
            subject: key.to_string(),
            title: format!("test of channel {}", key.name),
            text: format!(
                "Sent by {} with: platform notifications test",
                identity.user
            ),
        }],
    };
    let error = match tokio::time::timeout(TEST_TIMEOUT, receiver.send(&message)).await {
        Ok(sent) => sent.err(),
        Err(_) => Some(
            DeliveryError::new(format!(
                "no confirmation within {} s",
                TEST_TIMEOUT.as_secs()
            ))
            .hint("it may still arrive; if not, check the mail server's --port and --security"),
        ),
    };
    Ok(Json(ChannelTest {
        key: message.key,
        hint: error.as_ref().and_then(|error| error.hint.clone()),
        error: error.map(|error| error.message),
    }))
}

fn settings_view(state: &State) -> NotificationSettings {
    let stored = state.notifications();
    NotificationSettings {
        mail: stored.mail.clone().map(|mail| MailServerView {
            host: mail.host,
            port: mail.port,
            security: mail.security,
            from: mail.from,
            user: mail.user,
            oauth: mail.oauth,
        }),
        allowed_networks: stored.allowed_networks.iter().cloned().collect(),
    }
}

async fn change_settings(
    Call { app, identity }: Call,
    idempotency_key: IdempotencyKey,
    command: Command,
) -> Result<Json<NotificationSettings>, ApiError> {
    app.propose(&identity, idempotency_key.validate()?, command)
        .await?;
    Ok(Json(app.driver.read(settings_view)))
}

/// GET /v1/notifications/settings. Returns the mail server and the private networks that webhooks may reach.
pub async fn settings(call: Call) -> Result<Json<NotificationSettings>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    Ok(Json(call.app.driver.read(settings_view)))
}

/// PUT /v1/notifications/mail-server. Sets the SMTP server that sends e-mail notifications.
pub async fn set_mail_server(
    call: Call,
    idempotency_key: IdempotencyKey,
    Json(request): Json<MailServerRequest>,
) -> Result<Json<NotificationSettings>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let password = request.password.filter(|password| !password.is_empty());
    if request.user.is_some() != password.is_some() {
        return Err(ApiError::invalid("incomplete mail server credentials")
            .allowed("both a user and a password, or neither"));
    }
    let default_port = match request.security.as_str() {
        "starttls" => 587,
        "tls" => 465,
        _ => 25,
    };
    let server = MailServer {
        host: request.host,
        port: request.port.unwrap_or(default_port),
        security: request.security,
        from: request.from,
        login: request.user.zip(password),
        oauth: request.oauth.clone().map(channels::oauth_client),
    };
    server.check()?;
    let (user, password) = server.login.unzip();
    let mail = Some(Box::new(MailSettings {
        host: server.host,
        port: server.port,
        security: server.security,
        from: server.from,
        user,
        oauth: request.oauth,
        sealed_password: channels::encrypt_password(
            &call.app.cipher,
            &password.unwrap_or_default(),
        )?,
    }));
    change_settings(
        call,
        idempotency_key,
        Command::SetMailServer(SetMailServer { mail }),
    )
    .await
}

/// DELETE /v1/notifications/mail-server. Removes the SMTP server. E-mail waits until another server is set.
pub async fn remove_mail_server(
    call: Call,
    idempotency_key: IdempotencyKey,
) -> Result<Json<NotificationSettings>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    change_settings(
        call,
        idempotency_key,
        Command::SetMailServer(SetMailServer { mail: None }),
    )
    .await
}

/// POST /v1/notifications/networks. Allows or denies webhook access to a private network.
pub async fn allow_network(
    call: Call,
    idempotency_key: IdempotencyKey,
    Json(request): Json<NetworkRequest>,
) -> Result<Json<NotificationSettings>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let command = Command::AllowNetwork(AllowNetwork {
        network: platform_transport::parse_network(&request.network)
            .map_err(coordinator_delivery::DeliveryError::from)?,
        is_allowed: request.allowed,
    });
    change_settings(call, idempotency_key, command).await
}
