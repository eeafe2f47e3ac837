//! Whose turn it is among versions with weights: exact over every hundred requests, and evenly mixed.

/// One of those that take turns.
pub struct Share<'a> {
    /// How much of the whole it is given; with 0 it gets no turn.
    pub weight: u32,
    /// What it is owed; kept between turns.
    pub credit: &'a mut i64,
}

/// Whose turn it is: each is owed its weight a turn, and whoever is owed most pays for all. After as many
/// turns as the weights sum up to, nobody owes anything and each has had exactly its part.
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
    fn interleaves_picks_evenly() {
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
