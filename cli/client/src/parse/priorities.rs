//! Parsers for priorities and priority class definitions.

use crate::parse;
use cli_output::failure::Failure;
use platform_proto::http::PriorityClassView;

const CLASS_ALLOWED: &str = "NAME=NUMBER, then any of :role=ROLE, :tenants=A,B and :preempts=no";

/// A priority given as a class name or a number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Priority {
    Class(String),
    /// Numeric priority from -100 to 100.
    Number(i32),
}

impl Priority {
    /// Returns the number and the class name. For a class, the number is 0 until the server resolves it.
    pub fn split(self) -> (i32, Option<String>) {
        match self {
            Self::Class(name) => (0, Some(name)),
            Self::Number(number) => (number, None),
        }
    }
}

/// Parses a priority such as `high` or `50`. The server validates class names.
pub fn priority(text: &str) -> Result<Priority, Failure> {
    if text.starts_with(|first: char| first.is_ascii_lowercase()) {
        return Ok(Priority::Class(text.to_owned()));
    }
    match text.parse() {
        Ok(number) if (-100..=100).contains(&number) => Ok(Priority::Number(number)),
        _ => Err(
            Failure::usage(format!("`{text}` is not a priority")).allowed(
                "-100 to 100, or a class name: low, normal, high, or one listed by `platform policy show`",
            ),
        ),
    }
}

/// Parses a priority class: `NAME=NUMBER`, optionally followed by `:role`, `:tenants` and `:preempts` in any order.
pub fn class(text: &str) -> Result<(String, PriorityClassView), Failure> {
    let invalid = |message: String| {
        Failure::usage(message)
            .allowed(CLASS_ALLOWED)
            .hint("as in urgent=100:role=tenant-admin, burst=80:tenants=nlp,vision or patient=20:preempts=no")
    };
    let (name, rest) = parse::key_value(text)?;
    let mut parts = rest.split(':');
    let number = parts.next().unwrap_or_default();
    let Ok(priority) = number.parse() else {
        return Err(invalid(format!("`{number}` is not a priority number")));
    };
    let mut view = PriorityClassView {
        priority,
        role: None,
        tenants: Vec::new(),
        preempts: true,
    };
    for part in parts {
        match part.split_once('=') {
            Some(("role", role)) => view.role = Some(role.to_owned()),
            Some(("tenants" | "tenant", tenants)) => {
                view.tenants = tenants
                    .split(',')
                    .filter(|tenant| !tenant.is_empty())
                    .map(str::to_owned)
                    .collect();
            }
            Some(("preempts", "yes")) => view.preempts = true,
            Some(("preempts", "no")) => view.preempts = false,
            _ => return Err(invalid(format!("invalid priority class option `{part}`"))),
        }
    }
    Ok((name, view))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_accepts_class_name_or_number_in_range() {
        assert_eq!(priority("high").unwrap().split(), (0, Some("high".into())));
        assert_eq!(priority("-50").unwrap().split(), (-50, None));
        insta::assert_snapshot!(priority("101").unwrap_err(), @r"
        `101` is not a priority
          allowed: -100 to 100, or a class name: low, normal, high, or one listed by `platform policy show`
        ");
        assert!(priority("High").is_err());
    }

    #[test]
    fn parses_priority_class_options() {
        let (name, view) = class("burst=80:tenants=nlp,vision:role=member:preempts=no").unwrap();
        assert_eq!(name, "burst");
        assert_eq!(
            view,
            PriorityClassView {
                priority: 80,
                role: Some("member".to_owned()),
                tenants: vec!["nlp".to_owned(), "vision".to_owned()],
                preempts: false,
            }
        );
        assert!(class("high=50").unwrap().1.preempts);
        let errors: Vec<String> = ["high=much", "high=50:tenant-admin"]
            .iter()
            .map(|text| class(text).unwrap_err().to_string())
            .collect();
        insta::assert_snapshot!(errors.join("\n"), @r"
        `much` is not a priority number
          allowed: NAME=NUMBER, then any of :role=ROLE, :tenants=A,B and :preempts=no
          hint: as in urgent=100:role=tenant-admin, burst=80:tenants=nlp,vision or patient=20:preempts=no
        invalid priority class option `tenant-admin`
          allowed: NAME=NUMBER, then any of :role=ROLE, :tenants=A,B and :preempts=no
          hint: as in urgent=100:role=tenant-admin, burst=80:tenants=nlp,vision or patient=20:preempts=no
        ");
    }
}
