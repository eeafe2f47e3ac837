//! The list of assumptions that ends the text of every simulation result.

use std::borrow::Borrow;

pub(super) fn with_assumptions(text: &str, assumptions: &[impl Borrow<str>]) -> String {
    format!(
        "{}\n\nAssumptions:\n- {}\n",
        text.trim_end(),
        assumptions.join("\n- ")
    )
}
