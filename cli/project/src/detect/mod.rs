//! Which framework a folder's model is of, found by what its files hold, and how it is to be loaded.
//!
//! Each file is looked at by [`content`]; from there on all is a function of what was seen. A candidate
//! says why it is one and how sure that is; where two are as good, nobody guesses and `--framework` settles
//! it. What is answered is what `platform-server` can load (`server/loading.py` in the SDK).
//!
//! Architecture invariant: nothing of a model is ever run or loaded here.

mod archive;
mod candidate;
mod candidates;
pub mod content;
mod packages;
mod pickle;

pub use candidate::{Candidate, Framework, Plan, Seen};
pub use candidates::candidates;

use cli_output::failure::Failure;
use std::collections::BTreeSet;

/// Files that an error names.
const MOST_NAMED: usize = 8;

/// The candidate that is meant, and the others that could be. `asked` settles it.
///
/// # Errors
///
/// Nothing was recognised, or cannot be loaded, or several are as good: with what was found, what is
/// allowed and what to do.
pub fn choose(
    seen: &[Seen],
    asked: Option<Framework>,
) -> Result<(Candidate, Vec<Candidate>), Failure> {
    let mut found = candidates(seen);
    found.retain(|candidate| asked.is_none_or(|asked| candidate.framework == asked));
    // What can be loaded goes first, however sure the rest is.
    found.sort_by_key(|candidate| std::cmp::Reverse((candidate.plan.is_ok(), candidate.score)));
    let Some(best) = found.first().cloned() else {
        return Err(nothing(seen, asked));
    };
    if let Err(unusable) = &best.plan {
        return Err(
            Failure::usage(format!("{}, and {}", best.reason, unusable.why))
                .hint(unusable.hint.clone()),
        );
    }
    let is_as_good = |other: &Candidate| other.plan.is_ok() && other.score == best.score;
    let (as_good, mut others): (Vec<_>, Vec<_>) = found.into_iter().partition(is_as_good);
    let named_model: Vec<&Candidate> = as_good.iter().filter(|one| one.is_named_model()).collect();
    let chosen = match (as_good.as_slice(), named_model.as_slice()) {
        ([_], _) => best,
        (_, [model]) => (*model).clone(),
        _ => return Err(several(&as_good)),
    };
    others.retain(|other| other.plan.is_ok() && other.path() != chosen.path());
    Ok((chosen, others))
}

fn several(as_good: &[Candidate]) -> Failure {
    let reasons: Vec<&str> = as_good.iter().map(|one| one.reason.as_str()).collect();
    let failure = Failure::usage(format!(
        "several files could be the model: {}",
        listed(&reasons)
    ));
    let frameworks: BTreeSet<Framework> = as_good.iter().map(|one| one.framework).collect();
    if frameworks.len() > 1 {
        let names: Vec<&str> = frameworks.into_iter().map(Framework::name).collect();
        return failure
            .allowed(format!("--framework {}", names.join(", or --framework ")))
            .hint("say which it is");
    }
    failure.hint("name the file instead of the folder, or call it model")
}

fn nothing(seen: &[Seen], asked: Option<Framework>) -> Failure {
    let found: Vec<String> = seen.iter().map(Seen::told).collect();
    let what = asked.map_or("no model".to_owned(), |asked| {
        format!("no {} model", asked.name())
    });
    let found = match found.as_slice() {
        [] => "there is no file".to_owned(),
        found => format!("found {}", listed(found)),
    };
    Failure::usage(format!("{what} was recognised: {found}"))
        .allowed(format!("saved models of {}", Framework::names()))
        .hint(
            "a class of your own is registered from Python: mark it with @platform.model, give it a method \
             predict, and call run.register_model(model, \"NAME\"). For another framework ask whoever runs \
             this platform",
        )
}

fn listed(words: &[impl AsRef<str>]) -> String {
    let named: Vec<&str> = words.iter().take(MOST_NAMED).map(AsRef::as_ref).collect();
    match words.len() {
        many if many > MOST_NAMED => {
            format!("{} and {} more", named.join(", "), many - MOST_NAMED)
        }
        _ => named.join(", "),
    }
}

#[cfg(test)]
mod tests;
