//! Renders a message as plain text, or as JSON for Slack, Teams or a webhook. Retries render identically.

use serde_json::{Value, json};

/// Inserted to break up chat markup without changing the visible text.
const ZERO_WIDTH_SPACE: char = '\u{200b}';
/// Size limit for the blocks of one Adaptive Card. Teams rejects messages of more than about 28 KB.
const MAX_CARD_BYTES: usize = 20_000;
/// A block of this length fits in a card even if JSON needs six bytes for each character.
const MAX_BLOCK_CHARS: usize = 3_000;

/// The notices that are delivered together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Idempotency key of letters, digits and `_`, constant across retries.
    pub key: String,
    pub at_us: u64,
    /// Number of earlier notices dropped because the queue was full or the receiver rejected them.
    pub dropped: u64,
    /// The notices, oldest first.
    pub notices: Vec<Notice>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub at_us: u64,
    /// Topic, e.g. `run-ended`.
    pub topic: &'static str,
    /// The affected object, e.g. `run-17`.
    pub subject: String,
    pub title: String,
    pub text: String,
}

impl Message {
    pub(crate) fn headline(&self) -> String {
        match self.notices.as_slice() {
            [one] => one.title.clone(),
            several => format!("{} notifications", several.len()),
        }
    }

    pub(crate) fn plain_text(&self) -> String {
        let mut parts = Vec::new();
        if self.notices.len() > 1 {
            parts.push(self.headline());
        }
        if self.dropped > 0 {
            parts.push(format!(
                "Earlier notifications that could not be delivered: {}",
                self.dropped
            ));
        }
        let notices = self.notices.iter();
        parts.extend(notices.map(|notice| format!("{}\n{}", notice.title, notice.text)));
        parts.join("\n\n")
    }

    pub(crate) fn slack_json(&self) -> String {
        let text = escape_chat_text(&self.plain_text());
        json!({"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false})
            .to_string()
    }

    /// Renders as many Adaptive Cards as the text needs. Teams does not interpret Markdown in a `TextRun`.
    pub(crate) fn teams_json(&self) -> Vec<String> {
        let (mut cards, mut blocks, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut spacing = "None";
        for line in self.plain_text().lines() {
            for part in Vec::from_iter(line.chars()).chunks(MAX_BLOCK_CHARS) {
                let run = json!({"type": "TextRun", "text": String::from_iter(part)});
                let block = json!({"type": "RichTextBlock", "spacing": spacing, "inlines": [run]});
                let block_bytes = block.to_string().len();
                if bytes + block_bytes > MAX_CARD_BYTES {
                    cards.push(teams_card(&std::mem::take(&mut blocks)));
                    bytes = 0;
                }
                bytes += block_bytes;
                blocks.push(block);
            }
            spacing = if line.is_empty() { "Medium" } else { "None" };
        }
        cards.push(teams_card(&blocks));
        cards
    }

    pub(crate) fn webhook_json(&self) -> String {
        let notice = |notice: &Notice| {
            json!({
                "topic": notice.topic, "subject": notice.subject, "title": notice.title, "text": notice.text,
                "timestamp": timestamp(notice.at_us),
            })
        };
        let notices: Vec<Value> = self.notices.iter().map(notice).collect();
        let data = json!({"key": self.key, "dropped": self.dropped, "notifications": notices});
        json!({"type": "platform.notifications", "timestamp": timestamp(self.at_us), "data": data})
            .to_string()
    }
}

fn teams_card(blocks: &[Value]) -> String {
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2",
        "body": blocks,
    });
    let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card});
    json!({"type": "message", "attachments": [attachment]}).to_string()
}

fn timestamp(at_us: u64) -> String {
    let time = jiff::Timestamp::from_microsecond(at_us.cast_signed());
    time.unwrap_or_default().to_string()
}

/// Escapes user text to prevent mentions and disguised links. Slack needs the three HTML entities. Other chat services
/// ignore `mrkdwn` and would interpret `@channel` and `[text](url)`.
fn escape_chat_text(text: &str) -> String {
    let mut escaped = String::new();
    let mut previous = ' ';
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '@' => escaped.extend(['@', ZERO_WIDTH_SPACE]),
            '(' | ':' if previous == ']' => escaped.extend([ZERO_WIDTH_SPACE, character]),
            other => escaped.push(other),
        }
        previous = character;
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(titles: &[&str], dropped: u64) -> Message {
        let notice = |title: &&str| Notice {
            at_us: 1_500_000,
            topic: "run-ended",
            subject: "run-1".to_owned(),
            title: (*title).to_owned(),
            text: "details".to_owned(),
        };
        Message {
            key: "msg_1".to_owned(),
            at_us: 2_000_000,
            dropped,
            notices: titles.iter().map(notice).collect(),
        }
    }

    #[test]
    fn plain_text_lists_notifications_and_how_many_were_dropped() {
        assert_eq!(message(&["a"], 0).plain_text(), "a\ndetails");
        assert_eq!(
            message(&["a", "b"], 3).plain_text(),
            "2 notifications\n\nEarlier notifications that could not be delivered: 3\n\n\
             a\ndetails\n\nb\ndetails"
        );
    }

    #[test]
    fn slack_text_escapes_mentions_and_links() {
        let body = message(&["<!channel> & @here [a](b) \"c\""], 0).slack_json();
        let body: Value = serde_json::from_str(&body).unwrap();
        let expected = "&lt;!channel&gt; &amp; @\u{200b}here [a]\u{200b}(b) \"c\"\ndetails";
        assert_eq!(
            (&body["text"], &body["mrkdwn"]),
            (&json!(expected), &json!(false))
        );
    }

    #[test]
    fn webhook_json_includes_notices_with_timestamps() {
        let body: Value = serde_json::from_str(&message(&["<a>"], 0).webhook_json()).unwrap();
        let notice = json!({
            "topic": "run-ended", "subject": "run-1", "title": "<a>", "text": "details",
            "timestamp": "1970-01-01T00:00:01.5Z",
        });
        let data = json!({"key": "msg_1", "dropped": 0, "notifications": [notice]});
        let expected = json!({"type": "platform.notifications", "timestamp": "1970-01-01T00:00:02Z", "data": data});
        assert_eq!(body, expected);
    }

    #[test]
    fn long_teams_message_is_split_into_cards_without_losing_text() {
        assert_eq!(message(&["a", "b"], 0).teams_json().len(), 1);
        let long = message(&[&"ö\"".repeat(9_000), &"line\n".repeat(500)], 0);
        let mut text = String::new();
        for card in long.teams_json() {
            assert!(card.len() < 28_000, "{}", card.len());
            let card: Value = serde_json::from_str(&card).unwrap();
            for block in card["attachments"][0]["content"]["body"]
                .as_array()
                .unwrap()
            {
                text += block["inlines"][0]["text"].as_str().unwrap();
            }
        }
        assert_eq!(text, long.plain_text().replace('\n', ""));
    }
}
