//! Which tenants may call a deployment.

use crate::{InvalidValue, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::collections::BTreeSet;
use std::fmt;

/// Who may call a deployment: `all`, `tenant` for its own tenant only, or further tenants separated by commas.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub enum DeploymentAccess {
    All,
    /// The owning tenant and these others, each with its sub-tenants.
    Tenants(BTreeSet<TenantName>),
}

impl DeploymentAccess {
    pub const SYNTAX: &str = "tenant, all, or tenants separated by commas, such as nlp,vision";

    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        if text.trim() == "all" {
            return Ok(Self::All);
        }

        let names = text
            .split(',')
            .map(str::trim)
            .filter(|name| *name != "tenant");
        let tenants: Option<BTreeSet<TenantName>> = names
            .map(|name| TenantName::new(name).ok().filter(|_| name != "all"))
            .collect();
        tenants.map(Self::Tenants).ok_or_else(|| {
            InvalidValue::new(format!("invalid access {text:?}")).allowed(Self::SYNTAX)
        })
    }

    /// Returns the tenants that may call besides the owner, or `None` if everybody may.
    pub fn other_tenants(&self) -> Option<&BTreeSet<TenantName>> {
        match self {
            Self::All => None,
            Self::Tenants(tenants) => Some(tenants),
        }
    }
}

impl fmt::Display for DeploymentAccess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => formatter.write_str("all"),
            Self::Tenants(tenants) if tenants.is_empty() => formatter.write_str("tenant"),
            Self::Tenants(tenants) => {
                let names: Vec<&str> = tenants.iter().map(TenantName::as_str).collect();
                formatter.write_str(&names.join(","))
            }
        }
    }
}

impl Serialize for DeploymentAccess {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for DeploymentAccess {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).map_err(|_| {
            D::Error::custom(format!(
                "invalid access {text:?}: expected {}",
                Self::SYNTAX
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_keywords_and_lists() {
        for (text, canonical) in [
            ("all", "all"),
            ("tenant", "tenant"),
            ("vision, nlp,tenant", "nlp,vision"),
        ] {
            let access = DeploymentAccess::parse(text).unwrap();
            assert_eq!(access.to_string(), canonical);
            assert_eq!(DeploymentAccess::parse(canonical), Ok(access));
        }
        for invalid in ["", "nlp,", "all,all", "nlp,all", "a b"] {
            assert!(DeploymentAccess::parse(invalid).is_err(), "{invalid}");
        }
    }
}
