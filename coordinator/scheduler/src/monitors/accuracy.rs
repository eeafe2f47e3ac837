//! Whether a served model is less accurate than it was in training, judged by the true labels that its users send.

use coordinator_admission::releases::Score;
use coordinator_admission::releases::scores::is_accuracy;
use coordinator_core::deployments::AccuracyDrop;

/// With fewer labelled rows, a difference of ten points can be chance.
const MIN_ROWS: f64 = 100.0;
/// A smaller loss is not worth a training, however certain it is.
const MIN_DROP: f64 = 0.05;
/// Standard errors by which the loss has to exceed chance. The figure is judged again with every batch of labels, so
/// the usual two would raise false alerts.
const STANDARD_ERRORS: f64 = 3.0;

/// The accuracy that one replica has measured.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AccuracySample {
    /// Part of the rows that it answered correctly.
    pub accuracy: f64,
    /// Number of labelled rows.
    pub rows: f64,
}

/// What to expect of a model: its accuracy in training, or else the least that the policy accepts.
pub fn expected(score: Option<&Score>, min_accuracy: f64) -> f64 {
    let trained = score.filter(|score| is_accuracy(&score.metric) && score.value <= 1.0);
    trained.map_or(min_accuracy, |score| score.value)
}

/// Compares what the replicas have measured with what is expected. `None`: there are too few labels to tell.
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
