//! Detects the framework of a saved model and how to load it.
//!
//! [`content`] inspects each file; all later steps are pure. Each candidate has a reason and a score, and an unresolved
//! tie is an error. Load plans must match what `platform-server` supports (`server/loading.py` in the SDK).
//!
//! Architecture invariant: detection never loads or executes a model.

mod archive;
mod candidate;
mod candidates;
pub mod content;
mod packages;
mod pickle;

pub use candidate::{Candidate, FileInfo, Framework, LoadPlan};
pub use candidates::candidates;

use cli_output::failure::Failure;
use std::collections::BTreeSet;

const MAX_LISTED_FILES: usize = 8;

/// Returns the most likely model among the files, and any other loadable models. `requested` limits the framework.
///
/// # Errors
///
/// Fails if no model is recognised, none is loadable, or the best candidates are tied.
pub fn choose(
    files: &[FileInfo],
    requested: Option<Framework>,
) -> Result<(Candidate, Vec<Candidate>), Failure> {
    let mut found = candidates(files);
    found.retain(|candidate| requested.is_none_or(|requested| candidate.framework == requested));
    // Loadable candidates come first, regardless of score.
    found.sort_by_key(|candidate| std::cmp::Reverse((candidate.plan.is_ok(), candidate.score)));
    let Some(best) = found.first().cloned() else {
        return Err(no_model_error(files, requested));
    };
    if let Err(problem) = &best.plan {
        return Err(
            Failure::usage(format!("{}, but {}", best.reason, problem.reason))
                .hint(problem.hint.clone()),
        );
    }
    let is_tied = |other: &Candidate| other.plan.is_ok() && other.score == best.score;
    let (tied, mut others): (Vec<_>, Vec<_>) = found.into_iter().partition(is_tied);
    let named_model: Vec<&Candidate> = tied.iter().filter(|entry| entry.is_named_model()).collect();
    let chosen = match (tied.as_slice(), named_model.as_slice()) {
        ([_], _) => best,
        (_, [model]) => (*model).clone(),
        _ => return Err(ambiguous_error(&tied)),
    };
    others.retain(|other| other.plan.is_ok() && other.path() != chosen.path());
    Ok((chosen, others))
}

fn ambiguous_error(tied: &[Candidate]) -> Failure {
    let reasons: Vec<&str> = tied.iter().map(|entry| entry.reason.as_str()).collect();
    let failure = Failure::usage(format!(
        "several files could be the model: {}",
        truncated_list(&reasons)
    ));
    let frameworks: BTreeSet<Framework> = tied.iter().map(|entry| entry.framework).collect();
    if frameworks.len() > 1 {
        let names: Vec<&str> = frameworks.into_iter().map(Framework::name).collect();
        return failure
            .allowed(format!("--framework {}", names.join(", or --framework ")))
            .hint("select one with --framework");
    }
    failure.hint("pass the file instead of the folder, or rename it to model.EXTENSION")
}

fn no_model_error(files: &[FileInfo], requested: Option<Framework>) -> Failure {
    let found: Vec<String> = files.iter().map(FileInfo::describe).collect();
    let subject = requested.map_or("no model".to_owned(), |requested| {
        format!("no {} model", requested.name())
    });
    let found = match found.as_slice() {
        [] => "the folder has no files".to_owned(),
        found => format!("found {}", truncated_list(found)),
    };
    Failure::usage(format!("{subject} was recognised: {found}"))
        .allowed(format!("models saved by {}", Framework::names()))
        .hint(
            "register a custom class from Python: mark it with @platform.model, add a predict method, and \
             call run.register_model(model, \"NAME\"). For other frameworks, contact your platform \
             administrator",
        )
}

fn truncated_list(items: &[impl AsRef<str>]) -> String {
    let named: Vec<&str> = items
        .iter()
        .take(MAX_LISTED_FILES)
        .map(AsRef::as_ref)
        .collect();
    match items.len() {
        count if count > MAX_LISTED_FILES => {
            format!("{} and {} more", named.join(", "), count - MAX_LISTED_FILES)
        }
        _ => named.join(", "),
    }
}

#[cfg(test)]
mod tests;
