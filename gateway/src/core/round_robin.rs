//! Smooth weighted round-robin over model versions. Any 100 consecutive picks match the weights exactly.

pub struct Share<'a> {
    /// Relative weight. A candidate with weight 0 is never picked.
    pub weight: u32,
    /// Running score, kept between picks: it grows by `weight` each time, and the highest score is picked.
    pub credit: &'a mut i64,
}

/// Adds each candidate's weight to its credit, picks the highest, and subtracts the total weight from it. After as many
/// picks as the total weight, all credits are zero and each candidate has had exactly its share.
pub fn next<'a>(shares: impl Iterator<Item = Share<'a>>) -> Option<usize> {
    let (mut sum, mut best): (i64, Option<(usize, &mut i64)>) = (0, None);
    for (position, share) in shares.enumerate().filter(|(_, share)| share.weight > 0) {
        let weight = i64::from(share.weight);
        *share.credit += weight;
        sum += weight;
        if best
            .as_ref()
            .is_none_or(|(_, highest)| *share.credit > **highest)
        {
            best = Some((position, share.credit));
        }
    }
    let (position, credit) = best?;
    *credit -= sum;
    Some(position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn picks(weights: &[u32], credit: &mut [i64], count: usize) -> Vec<usize> {
        let one = |_| {
            let shares = weights.iter().zip(credit.iter_mut());
            next(shares.map(|(weight, credit)| Share {
                weight: *weight,
                credit,
            }))
        };
        (0..count).map_while(one).collect()
    }

    #[test]
    fn choice_with_ten_percent_weight_is_picked_once_in_every_ten() {
        let picks = picks(&[90, 10], &mut [0, 0], 100);
        for ten in picks.chunks(10) {
            assert_eq!(ten.iter().filter(|pick| **pick == 1).count(), 1);
        }
    }

    #[test]
    fn picks_nothing_when_all_weights_are_zero() {
        assert!(picks(&[0, 0], &mut [0, 0], 1).is_empty());
        assert!(picks(&[], &mut [], 1).is_empty());
    }

    proptest! {
        #[test]
        fn any_hundred_consecutive_picks_match_weights_exactly(
            cuts in proptest::collection::vec(0_u32..=100, 0..5),
            before in 0_usize..250,
        ) {
            let mut cuts = cuts;
            cuts.extend([0, 100]);
            cuts.sort_unstable();
            let weights: Vec<u32> = cuts.windows(2).map(|pair| pair[1] - pair[0]).collect();
            let mut credit = vec![0; weights.len()];
            picks(&weights, &mut credit, before);
            let counted = picks(&weights, &mut credit, 100);
            for (share, weight) in weights.iter().enumerate() {
                let actual = counted.iter().filter(|pick| **pick == share).count();
                prop_assert_eq!(actual, *weight as usize);
            }
        }
    }
}
