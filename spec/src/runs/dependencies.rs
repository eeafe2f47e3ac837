//! Dependencies of a run on other runs or arrays. The CLI, JSON and the log all use the form `run-17:ok`.

use crate::{ArrayId, InvalidName, RunId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A run or an array: the unit that is submitted and can be depended on.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Submission {
    /// A run, which may be an element of an array.
    Run(RunId),
    Array(ArrayId),
}

/// A run or array that must end before the dependent run starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Dependency {
    /// The run or array to wait for.
    pub before: Submission,
    pub condition: DependencyCondition,
}

/// Outcome required to satisfy a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyCondition {
    /// The awaited run, or all runs of the array, must succeed. The dependent run ends once that is impossible.
    Ok,
    Any,
}

impl fmt::Display for Submission {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(run) => run.fmt(formatter),
            Self::Array(array) => array.fmt(formatter),
        }
    }
}

impl fmt::Display for Dependency {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = match self.condition {
            DependencyCondition::Ok => "ok",
            DependencyCondition::Any => "any",
        };
        write!(formatter, "{}:{condition}", self.before)
    }
}

impl FromStr for Dependency {
    type Err = InvalidName;

    /// Parses `ID`, `ID:ok` or `ID:any` for a run or array. The default condition is `ok`.
    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let (upstream, condition) = match text.split_once(':') {
            None => (text, Some(DependencyCondition::Ok)),
            Some((upstream, "ok")) => (upstream, Some(DependencyCondition::Ok)),
            Some((upstream, "any")) => (upstream, Some(DependencyCondition::Any)),
            Some((upstream, _)) => (upstream, None),
        };
        let run = || upstream.parse().map(Submission::Run);
        let array = |_| upstream.parse().map(Submission::Array);
        run()
            .or_else(array)
            .ok()
            .zip(condition)
            .map(|(upstream, condition)| Self { before: upstream, condition })
            .ok_or_else(|| InvalidName {
                kind: "dependency",
                given: text.to_owned(),
                allowed: "a run or array id with an optional condition: run-17, run-17:any, array-17:ok",
            })
    }
}

impl From<Dependency> for String {
    fn from(dependency: Dependency) -> Self {
        dependency.to_string()
    }
}

impl TryFrom<String> for Dependency {
    type Error = InvalidName;
    fn try_from(text: String) -> Result<Self, InvalidName> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependency_is_parsed_and_printed_with_ok_as_default_condition() {
        for (text, printed) in [
            ("run-17", "run-17:ok"),
            ("run-17:ok", "run-17:ok"),
            ("run-17:any", "run-17:any"),
            ("array-17", "array-17:ok"),
            ("array-17:any", "array-17:any"),
        ] {
            let dependency: Dependency = text.parse().expect("valid dependency");
            assert_eq!(dependency.to_string(), printed);
            assert_eq!(printed.parse(), Ok(dependency));
        }
        for bad in [
            "",
            "17",
            "run-",
            "run-17:",
            "run-17:OK",
            "run-17:ok:any",
            "run-17 :ok",
            "train:ok",
            "array-:ok",
        ] {
            assert!(bad.parse::<Dependency>().is_err(), "{bad}");
        }
    }
}
