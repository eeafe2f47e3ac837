//! The fixed list of problems that users run into ("friction causes"), and the mapping from errors to causes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! causes {
    ($($name:ident = $words:literal,)*) => {
        /// The kind of problem that a user ran into.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        pub enum FrictionCause {
            $(#[doc = $words] $name,)*
            /// hit another error; also used for causes unknown to this version
            #[serde(other)]
            Other,
        }

        impl FrictionCause {
            /// Returns a phrase that completes a sentence such as "15 people ...".
            pub fn words(self) -> &'static str {
                match self {
                    $(Self::$name => $words,)*
                    Self::Other => "hit another error",
                }
            }
        }
    };
}

// Variant names are persisted. Never rename one.
causes! {
    UnknownCommand = "typed a command that does not exist",
    UnknownFlag = "used a flag or argument that the command does not have",
    MissingArgument = "left out a required argument",
    ConflictingFlags = "combined conflicting flags",
    InvalidValue = "gave an invalid value",
    NotLoggedIn = "ran a command without a valid login",
    Forbidden = "lacked the role for a command",
    NotFound = "named something that does not exist",
    Conflict = "hit a conflict, such as a name in use or a run that had already ended",
    TooLarge = "exceeded a size limit",
    Unavailable = "got no response from the platform",
    NoScript = "did not specify a script in the project folder",
    ProjectFile = "had an error in platform.toml",
    Folder = "had a project folder that could not be packed for upload",
    TeamTag = "had a missing or invalid team tag",
    CostTag = "had a missing or invalid cost tag",
    Quota = "asked for more GPUs than the quota allows",
    Budget = "had a run rejected because a budget was used up",
    MemoryCap = "asked for more GPU memory than the model's cap",
    NoSuchNode = "asked for hardware or a runtime that the pool does not have",
    Priority = "requested a higher priority than allowed",
    MissingSecret = "named a secret that is not set",
    ModelNotRegistered = "named a model that is not registered",
    ModelBelowThreshold = "tried to deploy a model that did not meet a metric requirement",
    ReasonNeeded = "overrode a default without giving a reason",
    Guardrail = "violated another policy rule",
    FirstRunScript = "had a first run whose program failed",
    FirstRunPackages = "had a first run whose packages did not install",
    FirstRunLaunch = "had a first run whose program or image did not start",
    FirstRunMemory = "had a first run that ran out of memory",
    FirstRunTimeLimit = "had a first run that hit its time limit",
    FirstRunPlatform = "had a first run that failed for lack of a working node",
    DeploymentFailed = "saw a deployment fail",
    AbandonedAfterFailure = "abandoned a failed deployment",
    AbandonedWithoutApproval = "abandoned a deployment that was not approved",
    AbandonedWhileStarting = "stopped a deployment before it was ready, and did not try again",
    ReadHelp = "read the help of a command",
    AskedDocs = "searched the docs",
    NoAnswerInDocs = "found no answer in the docs",
    AskedTeam = "asked the platform team for help",
}

use FrictionCause as Cause;

/// Maps fixed substrings of error messages to causes. The first match wins.
///
/// Error codes are too coarse for this, and substrings also work with older servers. A CLI test checks that each phrase
/// still occurs in a message.
pub const PHRASES: &[(&str, FrictionCause)] = &[
    ("failed to deploy ", Cause::DeploymentFailed),
    (" is not served: ", Cause::DeploymentFailed),
    (
        "the docs have nothing on this question",
        Cause::NoAnswerInDocs,
    ),
    ("required cost tag", Cause::CostTag),
    (" is not an allowed value", Cause::CostTag),
    (" stops new runs", Cause::Budget),
    (" has a limit of ", Cause::Quota),
    (" has a quota of ", Cause::Quota),
    (" MiB of each GPU, and ", Cause::MemoryCap),
    (" MiB of GPU memory in sum", Cause::MemoryCap),
    ("the largest node of pool ", Cause::NoSuchNode),
    ("no node of pool ", Cause::NoSuchNode),
    (" that can hold a member", Cause::NoSuchNode),
    (" is not in pool ", Cause::NoSuchNode),
    (" has no nodes", Cause::NoSuchNode),
    (" has no GPUs", Cause::NoSuchNode),
    (" MiB of GPU memory are asked for", Cause::NoSuchNode),
    ("the highest class open to you", Cause::Priority),
    (" has no secret ", Cause::MissingSecret),
    (" is not registered", Cause::ModelNotRegistered),
    (
        "the run that trained it logged no ",
        Cause::ModelBelowThreshold,
    ),
    (", and needs ", Cause::ModelBelowThreshold),
    (": a reason is required", Cause::ReasonNeeded),
    (" is not a valid reason", Cause::ReasonNeeded),
    ("no script was specified", Cause::NoScript),
    ("nothing to run", Cause::NoScript),
    (" is not in the folder ", Cause::NoScript),
    (" is outside the folder ", Cause::NoScript),
    ("platform.toml", Cause::ProjectFile),
    ("the folder is too large", Cause::Folder),
    ("cannot pack ", Cause::Folder),
    (" so it is not packed", Cause::Folder),
];

impl FrictionCause {
    /// Classifies an error by its code and message. No part of the message is stored.
    pub fn from_error(code: &str, message: &str) -> Self {
        let found = PHRASES.iter().find(|(phrase, _)| message.contains(phrase));
        match (found, code) {
            (Some((_, Self::CostTag)), _) if mentions_team_tag(message) => Self::TeamTag,
            (Some((_, cause)), _) => *cause,
            (None, "invalid") => Self::InvalidValue,
            (None, "unauthenticated") => Self::NotLoggedIn,
            (None, "forbidden") => Self::Forbidden,
            (None, "not-found") => Self::NotFound,
            (None, "conflict") => Self::Conflict,
            (None, "too-large") => Self::TooLarge,
            (None, "unavailable") => Self::Unavailable,
            (None, "refused") => Self::Guardrail,
            (None, _) => Self::Other,
        }
    }
}

fn mentions_team_tag(message: &str) -> bool {
    let mut words = message.split([' ', ',', ';']);
    words.any(|word| word == "team" || word.starts_with("team="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_of_error_is_derived_from_its_message_or_else_its_error_code() {
        for (code, message, cause) in [
            ("refused", "required cost tag missing: team", Cause::TeamTag),
            (
                "refused",
                "required cost tags missing: project, team",
                Cause::TeamTag,
            ),
            (
                "refused",
                "cost tag team=npl is not an allowed value",
                Cause::TeamTag,
            ),
            (
                "refused",
                "cost tag project=team is not an allowed value",
                Cause::CostTag,
            ),
            (
                "refused",
                "required cost tag missing: steam",
                Cause::CostTag,
            ),
            (
                "refused",
                "budget q4 of nlp stops new runs: it is spent",
                Cause::Budget,
            ),
            (
                "error",
                "churn v1 is not served: budget q4 of nlp stops new runs",
                Cause::DeploymentFailed,
            ),
            ("refused", "a rule of next year", Cause::Guardrail),
            ("not-found", "run-9 does not exist", Cause::NotFound),
            ("internal", "", Cause::Other),
        ] {
            assert_eq!(Cause::from_error(code, message), cause, "{message}");
        }
    }

    #[test]
    fn unknown_cause_deserializes_as_other() {
        let read = |name: &str| serde_json::from_value::<Cause>(name.into()).unwrap();
        assert_eq!(read("team-tag"), Cause::TeamTag);
        assert_eq!(read("anything that a user typed"), Cause::Other);
    }
}
