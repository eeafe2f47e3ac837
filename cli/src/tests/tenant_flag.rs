//! Which uses of `--tenant` choose the tenant that a command acts in.

use crate::args::definition;
use crate::tenant_choice::TenantChoice::{self, IfMember, Required};

#[test]
fn existing_flags_and_arguments_keep_their_meaning() {
    let nlp = || "nlp".to_owned();
    let mut root = definition();
    for (line, expected) in [
        ("stop run-1 --tenant nlp", Some(Required(nlp()))),
        ("deploy churn --tenant nlp", Some(Required(nlp()))),
        ("quotas show speech --tenant nlp", Some(Required(nlp()))),
        ("--tenant nlp ps --tenant speech", Some(Required(nlp()))),
        ("run --tenant nlp train.py", Some(IfMember(nlp()))),
        ("data list --tenant nlp", Some(IfMember(nlp()))),
        ("run train.py --tenant nlp", None),
        ("run --dev --tenant nlp train.py", None),
        ("tenants show nlp", None),
        ("login --tenant nlp", None),
        (
            "deployments limit chat --tenant nlp --tokens-per-minute 1M",
            None,
        ),
    ] {
        let words = ["platform"].into_iter().chain(line.split(' '));
        let matches = root.try_get_matches_from_mut(words).expect(line);
        assert_eq!(
            TenantChoice::from_matches(&root, &matches),
            expected,
            "{line}"
        );
    }
}
