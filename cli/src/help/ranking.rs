//! Ranks documents against a question with BM25 (Robertson and Zaragoza, 2009).
//!
//! The score is that of the full document plus that of its best line. A line in the docs is a paragraph, command or
//! table row, so a line that contains all query terms is likely the answer.

/// BM25 term-frequency saturation.
const K1: f64 = 1.2;
/// BM25 document-length normalization.
const B: f64 = 0.6;
/// Weight of a title term relative to a body term.
const TITLE_REPEATS: usize = 3;
const SYNONYM_WEIGHT: f64 = 0.8;

const STOP_WORDS: &str = "a about am an and any are as at be by can could do does for from get has have how i if in into is it \
    its know me mean more much my need of on or our own platform please s see should so t that the their there this to use \
    used using want was way we what when where which who will with would you your";

const SYNONYMS: &[&str] = &[
    "stop cancel kill abort",
    "wait queue pending stuck",
    "secret password credential",
    "deploy serve endpoint",
    "track record",
    "package library dependency requirements pip",
    "save checkpoint",
    "undo rollback revert roll",
    "shell ssh exec enter",
    "cost spend spent bill charge",
    "container docker",
    "sweep hyperparameter tune",
    "schedule cron nightly",
    "invite colleague teammate",
    "request predict inference ask",
    "replica scale",
];

pub struct Document<'a> {
    /// Section heading or command name.
    pub title: &'a str,
    /// Name of the containing page.
    pub context: &'a str,
    pub lines: Vec<&'a str>,
    /// Score multiplier.
    pub weight: f64,
}

/// A document that matches the question.
pub struct SearchHit {
    /// Index of the document.
    pub text: usize,
    /// Indexes of the matching lines, best first.
    pub lines: Vec<usize>,
    score: f64,
}

/// Strips English suffixes, so that `stopped`, `stops` and `stop` are one term.
fn stem(word: &str) -> String {
    let suffixes = [("ies", "y"), ("ing", ""), ("ed", ""), ("s", "")];
    let shortened = suffixes.iter().find_map(|(suffix, replacement)| {
        let rest = word
            .strip_suffix(suffix)
            .filter(|rest| rest.len() >= 3 && !word.ends_with("ss"))?;
        Some(format!("{rest}{replacement}"))
    });
    let mut stem = shortened.unwrap_or_else(|| word.to_owned());
    if stem.len() > 3 && stem.ends_with('e') {
        stem.pop();
    }
    if matches!(stem.as_bytes(), [_, _, .., before, last] if before == last) {
        stem.pop();
    }
    // Treat "job", the term that other schedulers use, as "run".
    if stem == "job" {
        "run".to_owned()
    } else {
        stem
    }
}

fn terms(text: &str) -> Vec<String> {
    static SORTED: std::sync::LazyLock<Vec<&str>> = std::sync::LazyLock::new(|| {
        let mut words: Vec<&str> = STOP_WORDS.split(' ').collect();
        words.sort_unstable();
        words
    });
    let text = text.to_lowercase();
    let words = text.split(|character: char| !character.is_ascii_alphanumeric());
    words
        .filter(|word| !word.is_empty() && SORTED.binary_search(word).is_err())
        .map(stem)
        .collect()
}

/// Expands each query term with its synonyms, weighted by inverse document frequency.
fn expand_query(question: &str, texts: &[Vec<String>]) -> Vec<Vec<(String, f64)>> {
    let idf = |term: &String| {
        let frequency = texts.iter().filter(|text| text.contains(term)).count() as f64;
        (1.0 + (texts.len() as f64 - frequency + 0.5) / (frequency + 0.5)).ln()
    };
    let mut query_terms = terms(question);
    query_terms.sort();
    query_terms.dedup();
    let with_synonyms = |term: String| {
        let groups = SYNONYMS.iter().map(|group| terms(group));
        let synonyms = groups.filter(|group| group.contains(&term)).flatten();
        let mut all: Vec<_> = synonyms.map(|synonym| (synonym, SYNONYM_WEIGHT)).collect();
        all.push((term, 1.0));
        for (term, weight) in &mut all {
            *weight *= idf(term);
        }
        all
    };
    query_terms.into_iter().map(with_synonyms).collect()
}

fn bm25(question: &[Vec<(String, f64)>], text: &[String], mean_length: f64) -> f64 {
    let saturation = K1 * (1.0 - B + B * text.len() as f64 / mean_length);
    let score = |(term, weight): &(String, f64)| {
        let count = text.iter().filter(|word| *word == term).count() as f64;
        weight * count * (K1 + 1.0) / (count + saturation)
    };
    question
        .iter()
        .map(|synonyms| synonyms.iter().map(score).fold(0.0, f64::max))
        .sum()
}

fn mean_length<'a>(texts: impl Iterator<Item = &'a Vec<String>>) -> f64 {
    let (count, sum) = texts.fold((0.0, 0.0), |(count, sum), text| {
        (count + 1.0, sum + text.len() as f64)
    });
    sum / count
}

/// Returns the documents that match the question, best first.
pub fn rank(question: &str, texts: &[Document]) -> Vec<SearchHit> {
    let (mut documents, mut lines) = (Vec::new(), Vec::new());
    for text in texts {
        let (title, context) = (terms(text.title), terms(text.context));
        let line_terms: Vec<Vec<String>> = text.lines.iter().map(|line| terms(line)).collect();
        documents.push(
            [
                line_terms.concat(),
                vec![title.clone(); TITLE_REPEATS].concat(),
                context.clone(),
            ]
            .concat(),
        );
        let in_context = line_terms
            .into_iter()
            .map(|line| [line, title.clone(), context.clone()].concat());
        lines.push(in_context.collect::<Vec<_>>());
    }
    let question = expand_query(question, &documents);
    let (mean_document, mean_line) = (
        mean_length(documents.iter()),
        mean_length(lines.iter().flatten()),
    );
    let hits = texts.iter().enumerate().filter_map(|(index, text)| {
        let scores = lines[index]
            .iter()
            .map(|line| bm25(&question, line, mean_line));
        let mut scores: Vec<(usize, f64)> = scores
            .enumerate()
            .filter(|(_, score)| *score > 0.0)
            .collect();
        scores.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        let (_, best) = *scores.first()?;
        Some(SearchHit {
            text: index,
            lines: scores.into_iter().map(|(line, _)| line).collect(),
            score: (bm25(&question, &documents[index], mean_document) + best) * text.weight,
        })
    });
    let mut hits: Vec<SearchHit> = hits.collect();
    hits.sort_by(|one, other| other.score.total_cmp(&one.score));
    hits
}
