//! Detects when a served model is less accurate than in training, using ground-truth labels from its users.

use coordinator_admission::releases::Score;
use coordinator_admission::releases::scores::is_accuracy;
use coordinator_core::deployments::AccuracyDrop;

/// Minimum labelled rows needed to judge accuracy. With fewer, a drop of ten percentage points can be chance.
const MIN_ROWS: f64 = 100.0;
/// Smallest accuracy drop that is reported. A smaller drop does not justify retraining.
const MIN_DROP: f64 = 0.05;
/// Minimum accuracy drop, in standard errors. Every batch is tested, so the usual 2 would raise false alerts.
const STANDARD_ERRORS: f64 = 3.0;

/// The accuracy that one replica has measured.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AccuracySample {
    /// Fraction of rows predicted correctly.
    pub accuracy: f64,
    pub rows: f64,
}

/// Returns the baseline accuracy: the training accuracy if known, otherwise the policy's minimum.
pub fn expected(score: Option<&Score>, min_accuracy: f64) -> f64 {
    let trained = score.filter(|score| is_accuracy(&score.metric) && score.value <= 1.0);
    trained.map_or(min_accuracy, |score| score.value)
}

/// Tests for an accuracy drop below `expected`. Returns `Some(None)` if there is none, `None` with too few labels.
pub fn evaluate(replicas: &[AccuracySample], expected: f64) -> Option<Option<AccuracyDrop>> {
    let rows: f64 = replicas.iter().map(|one| one.rows).sum();
    let correct: f64 = replicas.iter().map(|one| one.accuracy * one.rows).sum();
    let live = correct / rows;
    if rows < MIN_ROWS || !live.is_finite() {
        return None;
    }
    let noise = STANDARD_ERRORS * (expected * (1.0 - expected) / rows).sqrt();
    let has_fallen = expected - live > MIN_DROP.max(noise);
    Some(has_fallen.then_some(AccuracyDrop { live, expected }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_large_and_significant_accuracy_drops() {
        for (replicas, has_fallen) in [
            (&[][..], None),
            (&[(0.1, 99.0)], None),
            (&[(f64::NAN, 500.0)], None),
            (&[(0.1, 50.0), (0.1, 50.0)], Some(true)),
            (&[(0.83, 100.0)], Some(false)),
            (&[(0.83, 1000.0)], Some(true)),
            (&[(0.86, 100_000.0)], Some(false)),
            (&[(0.2, 10.0), (0.9, 990.0)], Some(false)),
        ] {
            let measured = replicas
                .iter()
                .map(|&(accuracy, rows)| AccuracySample { accuracy, rows });
            let verdict = evaluate(&measured.collect::<Vec<_>>(), 0.9);
            assert_eq!(
                verdict.map(|fallen| fallen.is_some()),
                has_fallen,
                "{replicas:?}"
            );
        }
    }

    #[test]
    fn baseline_uses_training_score_only_if_it_is_an_accuracy() {
        for (metric, value, wanted) in [
            ("val_acc", 0.93, 0.93),
            ("rmse", 0.4, 0.75),
            ("accuracy", 93.0, 0.75),
        ] {
            let metric = metric.to_owned();
            let score = Score {
                metric,
                value,
                flaw: None,
            };
            assert_eq!(expected(Some(&score), 0.75), wanted);
        }
    }
}
