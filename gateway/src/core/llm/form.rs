//! Finds and replaces the `model` field of a `multipart/form-data` body (RFC 7578). All other bytes stay as they are.

use bytes::Bytes;
use std::ops::Range;

/// The limit of RFC 2046. It also bounds the time that a search takes.
const MAX_BOUNDARY_BYTES: usize = 70;

#[derive(Debug)]
pub struct Form {
    text: Bytes,
    /// Position of the value of `model`.
    model: Option<Range<usize>>,
}

impl Form {
    /// Parses a body. The error is a message for the client.
    pub fn parse(content_type: &str, text: &Bytes) -> Result<Self, &'static str> {
        const INCOMPLETE: &str = "the multipart form is incomplete";
        let boundary = parameter(content_type, "boundary")
            .filter(|boundary| (1..=MAX_BOUNDARY_BYTES).contains(&boundary.len()))
            .ok_or("the body must be multipart/form-data, with the fields file and model")?;
        let delimiter = format!("\r\n--{boundary}").into_bytes();

        // The first delimiter needs no line break before it.
        let mut start = find(text, 0, &delimiter[2..]).ok_or(INCOMPLETE)?.end;
        let mut model = None;
        while !text[start..].starts_with(b"--") {
            let next = find(text, start, &delimiter).ok_or(INCOMPLETE)?;
            if let Some(blank_line) = find(&text[..next.start], start, b"\r\n\r\n")
                && is_model_field(&text[start..blank_line.start])
            {
                if model.is_some() {
                    return Err("the form has more than one field \"model\"");
                }
                model = Some(blank_line.end..next.start);
            }
            start = next.end;
        }
        Ok(Self {
            text: text.clone(),
            model,
        })
    }

    pub fn size(&self) -> usize {
        self.text.len()
    }

    pub fn model(&self) -> Option<String> {
        Some(String::from_utf8_lossy(&self.text[self.model.clone()?]).into_owned())
    }

    pub fn with_model(&self, name: &str) -> Bytes {
        let Some(value) = &self.model else {
            return self.text.clone();
        };
        [
            &self.text[..value.start],
            name.as_bytes(),
            &self.text[value.end..],
        ]
        .concat()
        .into()
    }
}

fn is_model_field(headers: &[u8]) -> bool {
    String::from_utf8_lossy(headers)
        .lines()
        .filter_map(|line| line.split_once(':'))
        .any(|(name, value)| {
            name.eq_ignore_ascii_case("content-disposition")
                && parameter(value, "name") == Some("model")
        })
}

fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = header.split(';').filter_map(|pair| pair.split_once('='));
    let (_, value) = parameters.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().trim_matches('"'))
}

fn find(text: &[u8], from: usize, needle: &[u8]) -> Option<Range<usize>> {
    let mut windows = text[from..].windows(needle.len());
    let start = from + windows.position(|window| window[0] == needle[0] && window == needle)?;
    Some(start..start + needle.len())
}
