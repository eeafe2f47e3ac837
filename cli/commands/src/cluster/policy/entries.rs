//! Adds and removes the named entries of a policy, such as prices and GPU memory caps.

use cli_output::failure::Failure;
use std::collections::BTreeMap;

/// Adds and removes entries by name. Removing an unknown name fails with a list of the existing names.
pub fn edit<T>(
    entries: &mut BTreeMap<String, T>,
    label: &str,
    added: impl IntoIterator<Item = (String, T)>,
    removed: impl IntoIterator<Item = String>,
) -> Result<(), Failure> {
    entries.extend(added);
    for name in removed {
        if entries.remove(&name).is_none() {
            let known: Vec<&str> = entries.keys().map(String::as_str).collect();
            let failure = Failure::not_found(format!("the policy has no {label} `{name}`"));
            return Err(failure.allowed(match known.is_empty() {
                true => "none is set".to_owned(),
                false => known.join(", "),
            }));
        }
    }
    Ok(())
}
