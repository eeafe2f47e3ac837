//! Encoding and downsampling of metric points.
//!
//! A chunk is a version byte, the count (LEB128), steps and times as zigzag deltas (LEB128), then the values as
//! little-endian bits. A typical point takes 11 bytes instead of 24. Encoding is lossless, including NaN payloads.
//!
//! Version 2 adds a truncated SHA-256 after the version byte. It is used on SQLite, which does not detect corruption.
//! PostgreSQL gets version 1, because it has page checksums and older coordinators may share it.

use platform_spec::tracking::Point;
use sha2::{Digest as _, Sha256};

pub const CHUNK_POINTS: u64 = 4096;
/// Number of points in a small chunk (3 KiB). Small chunks are merged only once they add up to a full-size chunk.
pub(crate) const SMALL_POINTS: u64 = 256;
/// Each append rewrites the last chunk until it has this many points. The limit is low, because MLflow clients append
/// one point at a time.
pub(crate) const OPEN_POINTS: u64 = 32;

const VERSION: u8 = 1;
const CHECKSUM_VERSION: u8 = 2;
const CHECKSUM_BYTES: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("metric chunk is damaged: {0}")]
pub(crate) struct DamagedChunk(&'static str);

pub(crate) fn pack_with_checksum(points: &[Point]) -> Vec<u8> {
    let plain = pack(points);
    let mut packed = Vec::with_capacity(plain.len() + CHECKSUM_BYTES);
    packed.push(CHECKSUM_VERSION);
    packed.extend_from_slice(&checksum(&plain[1..]));
    packed.extend_from_slice(&plain[1..]);
    packed
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = <[u8; 32]>::from(Sha256::digest(bytes));
    [a, b, c, d]
}

pub(crate) fn pack(points: &[Point]) -> Vec<u8> {
    let mut packed = Vec::with_capacity(11 + points.len() * 13);
    packed.push(VERSION);
    push_varint(&mut packed, points.len() as u64);
    let mut previous = 0_i64;
    for point in points {
        push_varint(&mut packed, zigzag(point.step.wrapping_sub(previous)));
        previous = point.step;
    }
    let mut previous = 0_i64;
    for point in points {
        let time = point.time_us as i64;
        push_varint(&mut packed, zigzag(time.wrapping_sub(previous)));
        previous = time;
    }
    for point in points {
        packed.extend_from_slice(&point.value.to_bits().to_le_bytes());
    }
    packed
}

/// Appends the points of `packed` to `points`.
pub(crate) fn unpack(packed: &[u8], points: &mut Vec<Point>) -> Result<(), DamagedChunk> {
    let (&version, mut rest) = packed.split_first().ok_or(DamagedChunk("empty chunk"))?;
    match version {
        VERSION => {}
        CHECKSUM_VERSION => {
            let (expected, body) = rest
                .split_first_chunk::<CHECKSUM_BYTES>()
                .ok_or(DamagedChunk("truncated checksum"))?;
            if *expected != checksum(body) {
                return Err(DamagedChunk("checksum mismatch"));
            }
            rest = body;
        }
        _ => return Err(DamagedChunk("unknown format version")),
    }
    let count = take_varint(&mut rest)?;
    // A point takes at least ten bytes, so reject an impossible count before allocating.
    if count > rest.len() as u64 / 10 {
        return Err(DamagedChunk("point count exceeds chunk size"));
    }
    let (count, start) = (count as usize, points.len());
    let mut step = 0_i64;
    for _ in 0..count {
        step = step.wrapping_add(unzigzag(take_varint(&mut rest)?));
        points.push(Point {
            step,
            time_us: 0,
            value: 0.0,
        });
    }
    let mut time = 0_i64;
    for point in &mut points[start..] {
        time = time.wrapping_add(unzigzag(take_varint(&mut rest)?));
        point.time_us = time as u64;
    }
    let (values, trailing) = rest.as_chunks::<8>();
    if values.len() != count || !trailing.is_empty() {
        return Err(DamagedChunk("number of values does not match point count"));
    }
    for (point, bits) in points[start..].iter_mut().zip(values) {
        point.value = f64::from_bits(u64::from_le_bytes(*bits));
    }
    Ok(())
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn unzigzag(value: u64) -> i64 {
    ((value >> 1) as i64) ^ -((value & 1) as i64)
}

fn push_varint(packed: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        packed.push(value as u8 | 0x80);
        value >>= 7;
    }
    packed.push(value as u8);
}

fn take_varint(rest: &mut &[u8]) -> Result<u64, DamagedChunk> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (&byte, tail) = rest.split_first().ok_or(DamagedChunk("truncated varint"))?;
        *rest = tail;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(DamagedChunk("varint too long"))
}

/// Downsamples a stream of known length, in memory proportional to the output. Keeps the first and last points, and
/// each bucket's minimum, maximum and first NaN in their original order, so that spikes and divergence stay visible.
pub(crate) struct Downsampler {
    total: u64,
    max: usize,
    seen: u64,
    buckets: u64,
    bucket: u64,
    lowest: Option<(u64, Point)>,
    highest: Option<(u64, Point)>,
    nan: Option<(u64, Point)>,
    output: Vec<Point>,
}

impl Downsampler {
    /// Creates a downsampler that reduces `total` points to at most `max`.
    pub(crate) fn new(total: u64, max: usize) -> Self {
        Self {
            total,
            max,
            seen: 0,
            buckets: (max.saturating_sub(2) / 2) as u64,
            bucket: 0,
            lowest: None,
            highest: None,
            nan: None,
            output: Vec::with_capacity(max.min(usize::try_from(total).unwrap_or(max))),
        }
    }

    /// Adds the next point. Points beyond `total` are ignored.
    pub(crate) fn push(&mut self, point: Point) {
        let index = self.seen;
        if index >= self.total {
            return;
        }
        self.seen += 1;
        if self.total <= self.max as u64 {
            self.output.push(point);
            return;
        }
        let last = index + 1 == self.total;
        if last {
            self.flush();
            if self.max >= 1 {
                self.output.push(point);
            }
        } else if index == 0 {
            if self.max >= 2 {
                self.output.push(point);
            }
        } else if self.buckets > 0 {
            let bucket = (u128::from(index - 1) * u128::from(self.buckets)
                / u128::from(self.total - 2)) as u64;
            if bucket != self.bucket {
                self.flush();
                self.bucket = bucket;
            }
            if point.value.is_nan() {
                self.nan.get_or_insert((index, point));
                return;
            }
            let replaces = |current: Option<(u64, Point)>, smaller: bool| match current {
                None => true,
                Some((_, current)) if smaller => point.value < current.value,
                Some((_, current)) => point.value > current.value,
            };
            if replaces(self.lowest, true) {
                self.lowest = Some((index, point));
            }
            if replaces(self.highest, false) {
                self.highest = Some((index, point));
            }
        }
    }

    fn flush(&mut self) {
        let points = [self.lowest.take(), self.highest.take(), self.nan.take()];
        let mut points: Vec<(u64, Point)> = points.into_iter().flatten().collect();
        points.sort_unstable_by_key(|(at, _)| *at);
        points.dedup_by_key(|(at, _)| *at);
        self.output
            .extend(points.into_iter().map(|(_, point)| point));
    }

    pub(crate) fn finish(mut self) -> Vec<Point> {
        self.flush();
        if self.output.len() <= self.max {
            return self.output;
        }
        // Buckets with a NaN yield three points, so downsample again with fewer buckets.
        let mut coarser = Self::new(self.output.len() as u64, self.max);
        coarser.buckets = (self.max.saturating_sub(2) / 3) as u64;
        for point in self.output {
            coarser.push(point);
        }
        coarser.output
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bits(points: &[Point]) -> Vec<(i64, u64, u64)> {
        points
            .iter()
            .map(|point| (point.step, point.time_us, point.value.to_bits()))
            .collect()
    }

    proptest! {
        #[test]
        fn metric_points_are_bit_identical_after_packing_and_unpacking(
            raw in proptest::collection::vec((any::<i64>(), any::<u64>(), any::<u64>()), 0..300)
        ) {
            let points: Vec<Point> = raw.iter()
                .map(|&(step, time_us, value)| Point { step, time_us, value: f64::from_bits(value) })
                .collect();
            let mut decoded = Vec::new();
            unpack(&pack(&points), &mut decoded).unwrap();
            prop_assert_eq!(bits(&decoded), bits(&points));
            decoded.clear();
            unpack(&pack_with_checksum(&points), &mut decoded).unwrap();
            prop_assert_eq!(bits(&decoded), bits(&points));
        }

        #[test]
        fn checksum_detects_any_single_bit_flip(values in 0..40_u64, at in any::<prop::sample::Index>()) {
            let points: Vec<Point> = (0..values)
                .map(|at| Point { step: at as i64, time_us: at, value: at as f64 })
                .collect();
            let mut packed = pack_with_checksum(&points);
            let bit = at.index(packed.len() * 8);
            packed[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(unpack(&packed, &mut Vec::new()).is_err());
        }

        #[test]
        fn unpack_does_not_panic_on_arbitrary_bytes(
            bytes in proptest::collection::vec(any::<u8>(), 0..200)
        ) {
            let _ = unpack(&bytes, &mut Vec::new());
        }

        #[test]
        fn downsampling_keeps_endpoints_and_extremes_within_limit(
            values in proptest::collection::vec(-1000.0..1000.0_f64, 1..400),
            max in 4usize..60,
        ) {
            let points: Vec<Point> = values.iter().enumerate()
                .map(|(at, &value)| Point { step: at as i64, time_us: 0, value })
                .collect();
            let mut sampler = Downsampler::new(points.len() as u64, max);
            points.iter().for_each(|&point| sampler.push(point));
            let output = sampler.finish();
            prop_assert!(output.len() <= max);
            prop_assert!(output.windows(2).all(|pair| pair[0].step < pair[1].step));
            prop_assert_eq!(output[0], points[0]);
            prop_assert_eq!(output[output.len() - 1], points[points.len() - 1]);
            let largest = |points: &[Point]| points.iter().map(|p| p.value).fold(f64::MIN, f64::max);
            let smallest = |points: &[Point]| points.iter().map(|p| p.value).fold(f64::MAX, f64::min);
            prop_assert_eq!(largest(&output), largest(&points));
            prop_assert_eq!(smallest(&output), smallest(&points));
        }
    }

    #[test]
    fn chunk_encoding_matches_golden_bytes() {
        let packed = pack(&[
            Point {
                step: 1,
                time_us: 1000,
                value: 0.5,
            },
            Point {
                step: 2,
                time_us: 900,
                value: f64::INFINITY,
            },
        ]);
        let golden: &[u8] = &[
            1, 2, 2, 2, 0xd0, 0x0f, 0xc7, 0x01, 0, 0, 0, 0, 0, 0, 0xe0, 0x3f, 0, 0, 0, 0, 0, 0,
            0xf0, 0x7f,
        ];
        assert_eq!(packed, golden);
        let with_checksum = pack_with_checksum(&[]);
        assert_eq!(with_checksum, [2, 0x6e, 0x34, 0x0b, 0x9c, 0]);
    }

    #[test]
    fn unpack_rejects_impossibly_large_point_count_without_allocating() {
        let mut corrupt = vec![VERSION];
        push_varint(&mut corrupt, u64::MAX);
        assert!(unpack(&corrupt, &mut Vec::new()).is_err());
    }

    #[test]
    fn downsampling_keeps_nan_and_adjacent_spikes() {
        let mut sampler = Downsampler::new(10_000, 100);
        for step in 0..10_000 {
            let value = match step {
                5_000 => -9.0,
                5_001 => f64::NAN,
                5_002 => 9.0,
                _ => (step as f64).sin(),
            };
            sampler.push(Point {
                step,
                time_us: 0,
                value,
            });
        }
        let steps: Vec<i64> = sampler.finish().iter().map(|point| point.step).collect();
        assert!(steps.len() <= 100 && steps.is_sorted(), "{steps:?}");
        for step in [0, 5_000, 5_001, 5_002, 9_999] {
            assert!(steps.contains(&step), "{step} is not in {steps:?}");
        }
    }

    #[test]
    fn downsampling_with_limit_one_returns_one_point() {
        let mut sampler = Downsampler::new(10, 1);
        for step in 0..10 {
            sampler.push(Point {
                step,
                time_us: 0,
                value: 0.0,
            });
        }
        assert_eq!(sampler.finish().len(), 1);
    }
}
