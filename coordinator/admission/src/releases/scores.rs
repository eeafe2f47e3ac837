//! Finds the test or validation metric to check before a release, allowing for each ML framework's naming style.

use super::request::{Score, Threshold};
use std::collections::BTreeMap;

const ACCURACIES: [&str; 6] = [
    ACCURACY,
    "acc",
    "accuracy_score",
    "binary_accuracy",
    "categorical_accuracy",
    "sparse_categorical_accuracy",
];

/// Metric names for the baseline accuracy, which a model gets by always predicting the most frequent class.
const BASELINES: [&str; 7] = [
    "largest_class_share",
    "majority_class_share",
    "majority_baseline",
    "majority_accuracy",
    "majority_class_accuracy",
    "majority_baseline_accuracy",
    "dummy_accuracy",
];
/// Words that identify recall-like metrics, which are 0 if the model misclassifies every row of a class.
const RECALLS: [&str; 4] = ["recall", "sensitivity", "specificity", "f1"];
/// Words that mark a metric as something other than the model's recall, as in `dummy_recall` or `recall_std`.
const NOT_RECALLS: [&str; 12] = [
    "at",
    "baseline",
    "delta",
    "diff",
    "difference",
    "dummy",
    "gap",
    "loss",
    "majority",
    "std",
    "threshold",
    "var",
];
/// Tolerance for comparing accuracy with its baseline, since the two may differ in floating-point precision.
const TOLERANCE: f64 = 1e-6;

/// The data split in a metric's name, from least to most reliable. Validation data is less reliable than test data
/// because it is used to select the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DataSplit {
    Training,
    Unspecified,
    Validation,
    Test,
}

fn parse_split(word: &str) -> Option<DataSplit> {
    match word {
        "train" | "training" => Some(DataSplit::Training),
        "val" | "valid" | "validation" | "eval" | "evaluation" | "dev" => {
            Some(DataSplit::Validation)
        }
        "test" | "testing" | "holdout" => Some(DataSplit::Test),
        _ => None,
    }
}

/// Parses a metric name into its data split and base name. `val_accuracy`, `accuracy/val` and LightGBM's `valid_0's
/// accuracy` all mean validation accuracy.
fn parse_name(name: &str) -> (DataSplit, String) {
    let lower = name.to_lowercase();
    let mut words: Vec<&str> = lower
        .split(|character: char| !character.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    // Drop the `epoch` suffix, which PyTorch Lightning adds to a metric's mean over an epoch.
    if words.len() > 1 && words.last() == Some(&"epoch") {
        words.pop();
    }
    let Some(at) = words.iter().position(|word| parse_split(word).is_some()) else {
        return (DataSplit::Unspecified, words.join("_"));
    };
    let found = parse_split(words.remove(at)).unwrap_or(DataSplit::Unspecified);
    // Drop the index of the evaluation set: `valid_0's`, `validation_1-`.
    if words
        .get(at)
        .is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_digit()))
    {
        words.remove(at);
        if words.get(at) == Some(&"s") {
            words.remove(at);
        }
    }
    (found, words.join("_"))
}

pub fn is_accuracy(name: &str) -> bool {
    ACCURACIES.contains(&parse_name(name).1.as_str())
}

/// Selects the metric to compare with `threshold`, preferring test data, then validation data, then names without a
/// data split. If several match, the worst value wins. A threshold such as `val_accuracy` matches only that name.
pub fn select_score<'a>(
    threshold: &Threshold,
    metrics: impl Iterator<Item = (&'a str, f64)>,
) -> Option<Score> {
    let (requested_split, requested) = parse_name(&threshold.metric);
    let is_accuracy = ACCURACIES.contains(&requested.as_str());
    let matching_split = |name: &str| {
        let (found, metric) = parse_name(name);
        let is_same = metric == requested || is_accuracy && ACCURACIES.contains(&metric.as_str());
        let is_match = match requested_split {
            DataSplit::Unspecified => found != DataSplit::Training && is_same,
            _ => name == threshold.metric,
        };
        is_match.then_some(found)
    };
    // If the accuracy threshold is a fraction, read a value above 1, such as 91.2, as a percentage.
    let in_percent = is_accuracy && threshold.bound <= 1.0;
    let value_of = |value: f64| match value {
        _ if !value.is_finite() => f64::NAN,
        _ if in_percent && value > 1.0 => value / 100.0,
        _ => value,
    };
    // Rank the values so that a worse value ranks higher, and NaN ranks highest.
    let badness = |value: f64| match value {
        _ if value.is_nan() => f64::INFINITY,
        _ if threshold.at_least => -value,
        _ => value,
    };
    metrics
        .filter_map(|(name, value)| Some((matching_split(name)?, name, value_of(value))))
        .max_by(|(split, _, value), (other_split, _, other)| {
            split
                .cmp(other_split)
                .then(badness(*value).total_cmp(&badness(*other)))
        })
        .map(|(_, name, value)| Score {
            metric: name.to_owned(),
            value,
            flaw: None,
        })
}

/// Why a classifier's accuracy is misleading: it does not beat the majority baseline, or a class has recall 0.
pub fn flaw<'a>(metrics: impl Iterator<Item = (&'a str, f64)> + Clone) -> Option<String> {
    let any_accuracy = Threshold {
        metric: ACCURACY.to_owned(),
        at_least: true,
        bound: 0.0,
    };
    let accuracy = select_score(&any_accuracy, metrics.clone())?;
    let baselines = held_out(metrics.clone(), |name| BASELINES.contains(&name));
    let unbeaten = baselines.into_iter().find_map(|(name, value)| {
        let share = if value > 1.0 { value / 100.0 } else { value };
        (accuracy.value <= share + TOLERANCE).then(|| {
            format!(
                "is no better than always predicting the largest class ({} {:.4}, {name} {share:.4})",
                accuracy.metric, accuracy.value
            )
        })
    });
    let recalls = held_out(metrics, |name| {
        let has = |words: &[&str]| name.split('_').any(|word| words.contains(&word));
        has(&RECALLS) && !has(&NOT_RECALLS)
    });
    let missed = recalls.into_iter().find(|(_, value)| *value == 0.0);
    let missed =
        missed.map(|(name, _)| format!("never predicts one of the classes correctly ({name} 0)"));
    let flaws: Vec<String> = unbeaten.into_iter().chain(missed).collect();
    (!flaws.is_empty()).then(|| flaws.join(" and "))
}

/// Returns the matching metrics of the best available split: test, validation, then unspecified.
fn held_out<'a>(
    metrics: impl Iterator<Item = (&'a str, f64)>,
    matches: impl Fn(&str) -> bool,
) -> Vec<(&'a str, f64)> {
    let mut by_split: BTreeMap<DataSplit, Vec<_>> = BTreeMap::new();
    for (name, value) in metrics {
        let (split, metric) = parse_name(name);
        if split != DataSplit::Training && matches(&metric) {
            by_split.entry(split).or_default().push((name, value));
        }
    }
    by_split.into_values().next_back().unwrap_or_default()
}

/// Default metric of the release quality gate.
pub const ACCURACY: &str = "accuracy";

#[cfg(test)]
mod tests {
    use super::*;

    fn threshold(metric: &str, at_least: bool, bound: f64) -> Threshold {
        Threshold {
            metric: metric.to_owned(),
            at_least,
            bound,
        }
    }

    fn selected(threshold: &Threshold, metrics: &[(&str, f64)]) -> Option<(String, f64)> {
        let score = select_score(threshold, metrics.iter().copied())?;
        Some((score.metric, score.value))
    }

    #[test]
    fn flags_accuracy_if_no_better_than_baseline_or_a_class_has_zero_recall() {
        for (others, is_flawed) in [
            (&[("largest_class_share", 0.98)][..], true),
            (&[("test_largest_class_share", 0.97)], true),
            (&[("majority_baseline", 98.0)], true),
            (&[("majority_baseline", 60.0)], false),
            (&[("largest_class_share", 0.96), ("recall", 0.4)], false),
            (&[("largest_class_share", 0.6), ("recall", 0.0)], true),
            (&[("recall/ok", 1.0), ("recall/fraud", 0.0)], true),
            (&[("val_f1_score", 0.0)], true),
            (&[("val_recall", 0.0), ("test_recall", 0.5)], false),
            (&[("train_recall", 0.0), ("dummy_recall", 0.0)], false),
            (&[("recall_std", 0.0)], false),
            (&[], false),
        ] {
            let found = flaw(others.iter().copied().chain([("test_accuracy", 0.97)]));
            assert_eq!(found.is_some(), is_flawed, "{others:?}: {found:?}");
        }
    }

    #[test]
    fn threshold_is_checked_against_held_out_metric_rather_than_training_metric() {
        let accuracy = threshold("accuracy", true, 0.75);
        let loss = threshold("loss", false, 0.5);
        let keras = [
            ("accuracy", 0.99),
            ("loss", 0.01),
            ("val_accuracy", 0.31),
            ("val_loss", 4.2),
        ];
        for (requested, metrics, expected) in [
            (&accuracy, &keras[..], Some(("val_accuracy", 0.31))),
            (&loss, &keras, Some(("val_loss", 4.2))),
            (
                &threshold("val_loss", false, 1.0),
                &keras,
                Some(("val_loss", 4.2)),
            ),
            // A metric whose name has no data split is assumed to be measured on held-out data.
            (
                &accuracy,
                &[("accuracy", 0.9), ("loss", 0.3)],
                Some(("accuracy", 0.9)),
            ),
            (
                &accuracy,
                &[("train_accuracy", 0.9), ("training_accuracy", 0.9)],
                None,
            ),
            (
                &threshold("train_accuracy", true, 0.5),
                &[("train_accuracy", 0.9)],
                Some(("train_accuracy", 0.9)),
            ),
            (
                &accuracy,
                &[("val_accuracy", 0.9), ("test_accuracy", 0.4)],
                Some(("test_accuracy", 0.4)),
            ),
            (
                &accuracy,
                &[("eval_accuracy", 0.4), ("train_accuracy", 0.9)],
                Some(("eval_accuracy", 0.4)),
            ),
            (
                &accuracy,
                &[("train_acc", 0.9), ("val_acc_epoch", 0.4)],
                Some(("val_acc_epoch", 0.4)),
            ),
            (
                &accuracy,
                &[("accuracy/train", 0.9), ("accuracy/val", 0.4)],
                Some(("accuracy/val", 0.4)),
            ),
            (
                &accuracy,
                &[("accuracy", 0.9), ("val_sparse_categorical_accuracy", 0.4)],
                Some(("val_sparse_categorical_accuracy", 0.4)),
            ),
            (
                &threshold("binary_logloss", false, 0.5),
                &[
                    ("training's binary_logloss", 0.1),
                    ("valid_0's binary_logloss", 0.4),
                    ("valid_1's binary_logloss", 0.7),
                ],
                Some(("valid_1's binary_logloss", 0.7)),
            ),
            (
                &threshold("rmse", false, 3.5),
                &[("validation_0-rmse", 5.0), ("rmse", 1.0)],
                Some(("validation_0-rmse", 5.0)),
            ),
            (&threshold("auc", true, 0.5), &keras, None),
            // Percentages are converted to fractions, unless the threshold is a percentage too.
            (
                &accuracy,
                &[("val_accuracy", 31.0)],
                Some(("val_accuracy", 0.31)),
            ),
            (
                &threshold("accuracy", true, 75.0),
                &[("val_accuracy", 91.0)],
                Some(("val_accuracy", 91.0)),
            ),
        ] {
            let expected = expected.map(|(metric, value): (&str, f64)| (metric.to_owned(), value));
            assert_eq!(
                selected(requested, metrics),
                expected,
                "{requested} of {metrics:?}"
            );
        }
    }

    #[test]
    fn non_finite_metric_never_passes() {
        for at_least in [true, false] {
            let requested = threshold("accuracy", at_least, 0.75);
            for non_finite in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
                let metrics = [("valid_0-accuracy", 0.75), ("valid_1-accuracy", non_finite)];
                let (metric, value) = selected(&requested, &metrics).expect("a metric matches");
                assert_eq!(metric, "valid_1-accuracy");
                assert!(!requested.is_met_by(value), "{value}");
            }
        }
    }
}
