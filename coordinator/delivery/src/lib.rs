//! Sends notifications to webhooks and mail servers, at addresses that are allowed.
