//! Whose turn it is among versions with weights: exact over every hundred requests, and evenly mixed.

/// One of those that take turns.
pub struct Share<'a> {
    /// How much of the whole it is given; with 0 it gets no turn.
    pub weight: u32,
    /// What it is owed; kept between turns.
    pub owed: &'a mut i64,
}

/// Whose turn it is: each is owed its weight a turn, and whoever is owed most pays for all. After as many
/// turns as the weights sum up to, nobody owes anything and each has had exactly its part.
pub fn next<'a>(shares: impl Iterator<Item = Share<'a>>) -> Option<usize> {
    let (mut sum, mut first): (i64, Option<(usize, &mut i64)>) = (0, None);
    for (position, share) in shares.enumerate().filter(|(_, share)| share.weight > 0) {
        let weight = i64::from(share.weight);
        *share.owed += weight;
        sum += weight;
        if first.as_ref().is_none_or(|(_, most)| *share.owed > **most) {
            first = Some((position, share.owed));
        }
    }
    let (position, owed) = first?;
    *owed -= sum;
    Some(position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn turns(weights: &[u32], owed: &mut [i64], count: usize) -> Vec<usize> {
        let one = |_| {
            let shares = weights.iter().zip(owed.iter_mut());
            next(shares.map(|(weight, owed)| Share {
                weight: *weight,
                owed,
            }))
        };
        (0..count).map_while(one).collect()
    }

    #[test]
    fn a_tenth_comes_once_in_ten_and_not_ten_times_in_a_row() {
        let turns = turns(&[90, 10], &mut [0, 0], 100);
        for ten in turns.chunks(10) {
            assert_eq!(ten.iter().filter(|turn| **turn == 1).count(), 1);
        }
    }

    #[test]
    fn without_a_weight_nobody_has_a_turn() {
        assert!(turns(&[0, 0], &mut [0, 0], 1).is_empty());
        assert!(turns(&[], &mut [], 1).is_empty());
    }

    proptest! {
        #[test]
        fn every_hundred_requests_are_shared_exactly_whenever_one_begins_to_count(
            cuts in proptest::collection::vec(0_u32..=100, 0..5),
            before in 0_usize..250,
        ) {
            let mut cuts = cuts;
            cuts.extend([0, 100]);
            cuts.sort_unstable();
            let weights: Vec<u32> = cuts.windows(2).map(|pair| pair[1] - pair[0]).collect();
            let mut owed = vec![0; weights.len()];
            turns(&weights, &mut owed, before);
            let counted = turns(&weights, &mut owed, 100);
            for (share, weight) in weights.iter().enumerate() {
                let had = counted.iter().filter(|turn| **turn == share).count();
                prop_assert_eq!(had, *weight as usize);
            }
        }
    }
}
