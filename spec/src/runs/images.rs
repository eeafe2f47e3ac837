//! Parses OCI image references, so that invalid ones never reach Docker, a registry or a build.

use crate::InvalidValue;

/// Example of a valid image name, for error hints.
pub const EXAMPLE: &str = "registry.example/team/image:tag, or one with @sha256:…";

const MAX_REPOSITORY_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;
/// Minimum number of hex digits in a digest. SHA-256 is the shortest digest in use.
const MIN_DIGEST_DIGITS: usize = 64;

/// A parsed image reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageName<'a> {
    /// Repository, including the registry if one is given.
    pub repository: &'a str,
    /// Mutable tag, such as `latest`.
    pub tag: Option<&'a str>,
    /// Immutable content digest, such as `sha256:…`.
    pub digest: Option<&'a str>,
}

impl<'a> ImageName<'a> {
    /// Parses an image reference. Returns `None` if it is invalid.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (name, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (text, None),
        };
        // A colon before a slash introduces the registry port, not a tag.
        let (repository, tag) = match name.rsplit_once(':') {
            Some((repository, tag)) if !tag.contains('/') => (repository, Some(tag)),
            _ => (name, None),
        };
        let is_valid =
            is_repository(repository) && tag.is_none_or(is_tag) && digest.is_none_or(is_digest);
        is_valid.then_some(Self {
            repository,
            tag,
            digest,
        })
    }

    /// Returns the registry host, or `None` for the Docker daemon's default registry.
    pub fn registry(&self) -> Option<&'a str> {
        split_registry(self.repository).map(|(registry, _)| registry)
    }
}

fn split_registry(repository: &str) -> Option<(&str, &str)> {
    let parts = repository.split_once('/');
    parts.filter(|(registry, _)| is_registry(registry))
}

fn is_repository(text: &str) -> bool {
    let path = split_registry(text).map_or(text, |(_, path)| path);
    text.len() <= MAX_REPOSITORY_BYTES && path.split('/').all(is_component)
}

/// Whether the first component of an image name is a registry host: it has a dot or a port, or is `localhost`.
fn is_registry(text: &str) -> bool {
    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    };
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|letter| letter.is_ascii_alphanumeric() || letter == b'-')
    };
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    (port.is_some() || host.contains('.') || host == "localhost")
        && host.split('.').all(is_label)
        && port.is_none_or(is_port)
}

/// Whether `text` is a valid part of a repository path: lowercase letters and digits joined by single separators.
fn is_component(text: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_separator = |between: &str| {
        matches!(between, "" | "." | "_" | "__") || between.trim_matches('-').is_empty()
    };
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.split(is_alphanumeric).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    let is_word = |letter: u8| letter.is_ascii_alphanumeric() || letter == b'_';
    text.len() <= MAX_TAG_BYTES
        && text.bytes().next().is_some_and(is_word)
        && text
            .bytes()
            .all(|letter| is_word(letter) || matches!(letter, b'.' | b'-'))
}

fn is_digest(text: &str) -> bool {
    let Some((algorithm, digits)) = text.split_once(':') else {
        return false;
    };
    let is_algorithm = algorithm.starts_with(|letter: char| letter.is_ascii_lowercase())
        && algorithm
            .bytes()
            .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit());
    is_algorithm
        && digits.len() >= MIN_DIGEST_DIGITS
        && digits
            .bytes()
            .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

pub fn check_image(image: &str) -> Result<(), InvalidValue> {
    match ImageName::parse(image) {
        Some(_) => Ok(()),
        None => Err(InvalidValue::new(format!("invalid image name {image:?}")).allowed(EXAMPLE)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_repository_tag_and_digest() {
        let digest = format!("sha256:{}", "0f".repeat(32));
        let table = [
            ("python".to_owned(), ("python", None, None)),
            (
                "python:3.12-slim".to_owned(),
                ("python", Some("3.12-slim"), None),
            ),
            (
                "registry.example:5000/team/a__b".to_owned(),
                ("registry.example:5000/team/a__b", None, None),
            ),
            (
                "127.0.0.1:5000/team/image:1".to_owned(),
                ("127.0.0.1:5000/team/image", Some("1"), None),
            ),
            (
                format!("localhost/a--b.c@{digest}"),
                ("localhost/a--b.c", None, Some(digest.as_str())),
            ),
            (
                format!("a:1@{digest}"),
                ("a", Some("1"), Some(digest.as_str())),
            ),
        ];
        for (text, (repository, tag, digest)) in &table {
            let name = ImageName::parse(text).unwrap_or_else(|| panic!("{text}"));
            assert_eq!(
                (name.repository, name.tag, name.digest),
                (*repository, *tag, *digest),
                "{text}"
            );
        }
        let registry = |text| ImageName::parse(text).and_then(|name| name.registry());
        assert_eq!(registry("localhost/a"), Some("localhost"));
        assert_eq!(registry("team/a"), None);
    }

    #[test]
    fn rejects_invalid_image_names() {
        let long = "a".repeat(MAX_REPOSITORY_BYTES + 1);
        for text in [
            "",
            "Not A Name",
            "Image",
            "a:",
            "a@",
            "a//b",
            "/a",
            "a/",
            "-a",
            "a-",
            "a..b",
            "a___b",
            "a b",
            "a\nRUN evil",
            "../a",
            "registry.example:port/a",
            "registry.example/",
            "a:b:c",
            "a:.1",
            "a@sha256:00",
            "a@sha256:../..",
            "a?x=1",
            long.as_str(),
        ] {
            assert_eq!(ImageName::parse(text), None, "{text:?}");
        }
    }
}
