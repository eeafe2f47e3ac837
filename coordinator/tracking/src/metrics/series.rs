//! Stores a metric series as contiguous chunks.
//!
//! Appends rewrite only the last (open) chunk, until it has [`OPEN_POINTS`]. When the series crosses a multiple of
//! [`SMALL_POINTS`] or [`CHUNK_POINTS`], the chunks since the previous multiple are merged. Full chunks are immutable.

use super::points::{CHUNK_POINTS, OPEN_POINTS, SMALL_POINTS, pack, pack_with_checksum, unpack};
use crate::database::{Transaction, placeholders};
use platform_spec::tracking::Point;
use sqlx::AssertSqlSafe;
use std::collections::HashMap;

/// Series or chunks per statement. Bounds memory use and stays below the limit of about 32,000 bind parameters.
const BATCH_SIZE: usize = 100;

#[derive(Debug)]
pub(crate) struct StoredSeries {
    id: i64,
    points: u64,
    pub latest: Point,
    /// The series' last chunk, if it has room for more points.
    open: Option<PackedChunk>,
}

/// A stored chunk: the index of its first point, and its bytes.
type PackedChunk = (i64, Vec<u8>);

/// The new points to append to one series.
pub(crate) struct SeriesAppend {
    pub name: String,
    /// The series before the append, if it exists.
    pub stored: Option<StoredSeries>,
    pub points: Vec<Point>,
    /// The point to report as the metric's latest value after the append. Defaults to the last of `points`.
    pub latest: Option<Point>,
}

impl SeriesAppend {
    fn old_len(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.points)
    }

    fn new_len(&self) -> u64 {
        self.old_len() + self.points.len() as u64
    }

    /// If the append reaches a multiple of `SMALL_POINTS` or `CHUNK_POINTS`, returns the first point index to merge.
    fn merge_start(&self) -> Option<u64> {
        let (before, after) = (self.old_len(), self.new_len());
        let mut sizes = [CHUNK_POINTS, SMALL_POINTS].into_iter();
        let size = sizes.find(|size| before / size != after / size)?;
        Some(before - before % size)
    }

    /// Returns the start index of the partly filled last chunk, and a slice that holds this chunk if it exists.
    fn open_chunk(&self) -> (u64, &[PackedChunk]) {
        match self.stored.as_ref().and_then(|stored| stored.open.as_ref()) {
            Some(chunk) => (chunk.0 as u64, std::slice::from_ref(chunk)),
            None => (self.old_len(), &[]),
        }
    }
}

type SeriesRow = (
    String,
    i64,
    i64,
    i64,
    i64,
    i64,
    Option<i64>,
    Option<Vec<u8>>,
);

pub(crate) async fn find(
    transaction: &mut Transaction<'_>,
    run_id: i64,
    names: impl Iterator<Item = &String>,
) -> Result<HashMap<String, StoredSeries>, sqlx::Error> {
    let names: Vec<&String> = names.collect();
    let mut found = HashMap::with_capacity(names.len());
    for names in names.chunks(BATCH_SIZE) {
        let sql = format!(
            "SELECT s.name, s.id, s.points, s.latest_step, s.latest_time_us, s.latest_bits, c.first_point, c.packed \
             FROM series s LEFT JOIN chunk c ON c.series_id = s.id AND c.first_point > s.points - {OPEN_POINTS} \
             AND c.first_point >= s.points - s.points % {SMALL_POINTS} WHERE s.run_id = $1 AND s.name IN {}",
            placeholders(2, 1, names.len())
        );
        let mut query = transaction.query(AssertSqlSafe(sql)).bind(run_id);
        for name in names {
            query = query.bind(*name);
        }
        let mut rows: Vec<SeriesRow> = query.fetch_all().await?;
        // Sort so that new points go to the later chunk if corruption has left a series two partly filled chunks.
        rows.sort_by_key(|row| row.6);
        for (name, id, points, step, time_us, bits, first, packed) in rows {
            let stored = StoredSeries {
                id,
                points: points as u64,
                latest: Point {
                    step,
                    time_us: time_us as u64,
                    value: f64::from_bits(bits as u64),
                },
                open: first.zip(packed),
            };
            found.insert(name, stored);
        }
    }
    Ok(found)
}

/// Returns at least the last `count` points, or all of a shorter series. Skips corrupt chunks.
pub(crate) async fn last_points(
    transaction: &mut Transaction<'_>,
    stored: &StoredSeries,
    count: u64,
) -> Result<Vec<Point>, sqlx::Error> {
    let from = stored.points.saturating_sub(count) / CHUNK_POINTS * CHUNK_POINTS;
    let query = transaction.query(
        "SELECT first_point, packed FROM chunk WHERE series_id = $1 AND first_point >= $2 \
         ORDER BY first_point",
    );
    let query = query.bind(stored.id).bind(from as i64);
    let mut points = Vec::new();
    for (_, packed) in query.fetch_all::<(i64, Vec<u8>)>().await? {
        // Ignore corruption: storing a duplicate point is better than rejecting a new one.
        let _ = unpack(&packed, &mut points);
    }
    Ok(points)
}

pub(crate) async fn append(
    transaction: &mut Transaction<'_>,
    run_id: i64,
    mut all: Vec<SeriesAppend>,
) -> Result<(), sqlx::Error> {
    all.retain(|series| !series.points.is_empty());
    for batch in all.chunks(BATCH_SIZE) {
        let ids = upsert_series(transaction, run_id, batch).await?;
        let batch: Vec<(i64, &SeriesAppend)> = ids.into_iter().zip(batch).collect();
        let merged = load_chunks_to_merge(transaction, &batch).await?;
        let mut new = Vec::with_capacity(batch.len());
        for (id, series) in batch {
            let (from, chunks) = match series.merge_start() {
                Some(from) => (from, merged.get(&id).map_or(&[][..], Vec::as_slice)),
                None => series.open_chunk(),
            };
            let first = rechunk(transaction.is_shared(), id, series, from, chunks, &mut new);
            // The merged chunk overwrites the first chunk, so delete the others.
            if chunks.len() > 1 {
                let delete = "DELETE FROM chunk WHERE series_id = $1 AND first_point > $2";
                let delete = transaction.query(delete).bind(id).bind(first as i64);
                delete.execute().await?;
            }
        }
        store_chunks(transaction, new).await?;
    }
    Ok(())
}

/// Upserts the point count and latest point of each series, which must have new points. Returns the ids in order.
async fn upsert_series(
    transaction: &mut Transaction<'_>,
    run_id: i64,
    all: &[SeriesAppend],
) -> Result<Vec<i64>, sqlx::Error> {
    let known_ids = all.iter().map(|series| Some(series.stored.as_ref()?.id));
    let known_ids: Option<Vec<i64>> = known_ids.collect();
    // Avoid `RETURNING` if possible, because it doubles the cost per row.
    let returning = if known_ids.is_some() {
        ""
    } else {
        "RETURNING name, id"
    };
    let sql = format!(
        "INSERT INTO series (run_id, name, points, latest_step, latest_time_us, latest_bits) VALUES {} \
         ON CONFLICT (run_id, name) DO UPDATE SET points = excluded.points, latest_step = excluded.latest_step, \
         latest_time_us = excluded.latest_time_us, latest_bits = excluded.latest_bits {returning}",
        transaction.rows(all.len(), 6)
    );
    let mut statement = transaction.query(AssertSqlSafe(sql));
    for series in all {
        let latest = series
            .latest
            .unwrap_or(series.points[series.points.len() - 1]);
        statement = statement
            .bind(run_id)
            .bind(&series.name)
            .bind(series.new_len() as i64)
            .bind(latest.step)
            .bind(latest.time_us as i64)
            .bind(latest.value.to_bits() as i64);
    }
    let ids: HashMap<String, i64> = statement.fetch_all().await?.into_iter().collect();
    Ok(known_ids.unwrap_or_else(|| all.iter().map(|series| ids[&series.name]).collect()))
}

/// Ordered chunks, keyed by series id.
type Chunks = HashMap<i64, Vec<PackedChunk>>;

async fn load_chunks_to_merge(
    transaction: &mut Transaction<'_>,
    all: &[(i64, &SeriesAppend)],
) -> Result<Chunks, sqlx::Error> {
    let mut chunks = Chunks::new();
    let open: Vec<(i64, u64)> = all
        .iter()
        .filter_map(|(id, series)| {
            let from = series.merge_start()?;
            (from < series.old_len()).then_some((*id, from))
        })
        .collect();
    if open.is_empty() {
        return Ok(chunks);
    }
    // `CROSS JOIN` forces SQLite to use the small table as the outer loop.
    let sql = format!(
        "SELECT c.series_id, c.first_point, c.packed FROM (VALUES {}) AS open CROSS JOIN chunk c \
         WHERE c.series_id = open.column1 AND c.first_point >= open.column2",
        transaction.rows(open.len(), 2)
    );
    let mut query = transaction.query(AssertSqlSafe(sql));
    for (id, from) in open {
        query = query.bind(id).bind(from as i64);
    }
    for (id, first, packed) in query.fetch_all::<(i64, i64, Vec<u8>)>().await? {
        chunks.entry(id).or_default().push((first, packed));
    }
    for chunks in chunks.values_mut() {
        chunks.sort_unstable_by_key(|(first, _)| *first);
    }
    Ok(chunks)
}

struct Chunk {
    series_id: i64,
    first_point: u64,
    packed: Vec<u8>,
}

/// Merges new points with the chunks from index `reopened` on. Returns the start index of the resulting chunks.
fn rechunk(
    is_shared: bool,
    series_id: i64,
    series: &SeriesAppend,
    reopened: u64,
    open: &[PackedChunk],
    new: &mut Vec<Chunk>,
) -> u64 {
    let (before, after) = (series.old_len(), series.new_len());
    let mut points = Vec::with_capacity((after - reopened) as usize);
    let mut first = decode_intact(open, reopened, before, &mut points);
    if first > reopened {
        tracing::error!(
            metric = series.name,
            series = series_id,
            from = reopened,
            to = first - 1,
            "stored metric points are corrupt; appending new points after them"
        );
    }
    points.extend_from_slice(&series.points);
    let pack = match is_shared {
        true => pack,
        false => pack_with_checksum,
    };
    let (mut rest, begin): (&[Point], u64) = (&points, first);
    while !rest.is_empty() {
        let count = chunk_length(first, rest.len() as u64) as usize;
        let (chunk, tail) = rest.split_at(count);
        new.push(Chunk {
            series_id,
            first_point: first,
            packed: pack(chunk),
        });
        first += count as u64;
        rest = tail;
    }
    begin
}

async fn store_chunks(
    transaction: &mut Transaction<'_>,
    chunks: Vec<Chunk>,
) -> Result<(), sqlx::Error> {
    let mut chunks = chunks.into_iter().peekable();
    while chunks.peek().is_some() {
        let batch: Vec<Chunk> = chunks.by_ref().take(BATCH_SIZE).collect();
        let sql = format!(
            "INSERT INTO chunk (series_id, first_point, packed) VALUES {} \
             ON CONFLICT (series_id, first_point) DO UPDATE SET packed = excluded.packed",
            transaction.rows(batch.len(), 3)
        );
        let mut statement = transaction.query(AssertSqlSafe(sql));
        for chunk in batch {
            statement = statement
                .bind(chunk.series_id)
                .bind(chunk.first_point as i64)
                .bind(chunk.packed);
        }
        statement.execute().await?;
    }
    Ok(())
}

/// Decodes the chunks covering `from..to`, and returns the index at which the intact suffix starts. A corrupt chunk and
/// all earlier ones are left untouched, so that corruption does not block new points.
fn decode_intact(chunks: &[PackedChunk], from: u64, to: u64, points: &mut Vec<Point>) -> u64 {
    let mut first = from;
    let ends = chunks.iter().skip(1).map(|(begin, _)| *begin as u64);
    for ((_, packed), end) in chunks.iter().zip(ends.chain([to])) {
        if unpack(packed, points).is_err() || first + points.len() as u64 != end {
            points.clear();
            first = end;
        }
    }
    if first + points.len() as u64 == to {
        return first;
    }
    points.clear();
    to
}

/// Returns the length of the chunk that starts at index `first`, given `remaining` points to store.
fn chunk_length(first: u64, remaining: u64) -> u64 {
    let capacity = CHUNK_POINTS - first % CHUNK_POINTS;
    if remaining >= capacity {
        return capacity;
    }
    // An unaligned chunk ends at the next small-chunk boundary.
    if !first.is_multiple_of(SMALL_POINTS) {
        return remaining.min(SMALL_POINTS - first % SMALL_POINTS);
    }
    // Too few points for a full chunk: take a multiple of the small size, and leave the rest for the open chunk.
    let aligned = remaining - remaining % SMALL_POINTS;
    if aligned > 0 { aligned } else { remaining }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_lengths_align_to_full_and_small_boundaries() {
        assert_eq!(chunk_length(0, 1), 1);
        assert_eq!(chunk_length(0, SMALL_POINTS), SMALL_POINTS);
        assert_eq!(chunk_length(0, 3000), 2816);
        assert_eq!(chunk_length(2816, 184), 184);
        assert_eq!(chunk_length(0, CHUNK_POINTS), CHUNK_POINTS);
        assert_eq!(chunk_length(0, 10 * CHUNK_POINTS), CHUNK_POINTS);
        assert_eq!(chunk_length(3840, 300), 256);
        assert_eq!(chunk_length(300, 900), 212);
        assert_eq!(chunk_length(300, 4000), 3796);
    }
}
