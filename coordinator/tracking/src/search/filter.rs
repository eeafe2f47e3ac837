//! The filter language of searches: comparisons that must all hold, such as
//! `metrics.val_loss < 0.3 and tags.team = 'nlp'`.
//!
//! Pure. It is the language of MLflow's clients, whose servers refuse what they do not know; [`Grammar::is_strict`] refuses
//! the same. What people type themselves may say more.

use std::borrow::Cow;
use std::cmp::Ordering;

/// SQLite limits the depth of an expression to 1,000.
const MAX_COMPARISONS: usize = 500;
/// Matching takes time in proportion to the length of the pattern times that of the text.
const MAX_PATTERN_BYTES: usize = 1_000;

/// What a comparison looks at, and a list is sorted by.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Field {
    /// Newest value of a metric.
    Metric(String),
    /// Parameter.
    Param(String),
    /// Tag.
    Tag(String),
    /// A property that everything of the kind has.
    Attribute(&'static str),
    /// A property of the data sets that a run has used.
    Dataset(&'static str),
}

/// Value of a field.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell<'a> {
    /// Number.
    Number(f64),
    /// Text.
    Text(Cow<'a, str>),
    /// Several texts, of which one has to fit.
    AnyOf(Vec<Cow<'a, str>>),
}

impl<'a> Cell<'a> {
    /// A text.
    pub fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::Text(text.into())
    }
}

/// Something that is searched for.
pub trait Entity {
    /// Value of a field. `None`: it has none.
    fn cell(&self, field: &Field) -> Option<Cell<'_>>;
}

/// What the value of an attribute is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Compared as a number.
    Number,
    /// Compared as text.
    Text,
    /// Text that may also be one of a list.
    Id,
    /// Text in whatever case.
    Word,
}

/// What can be searched for in one kind of things.
#[derive(Debug, Clone, Copy)]
pub struct Grammar {
    /// Attributes: as they are written, as they are called here, and what they are.
    pub attributes: &'static [(&'static str, &'static str, Kind)],
    /// Whether there are metrics.
    pub has_metrics: bool,
    /// Whether there are parameters.
    pub has_params: bool,
    /// Whether there are data sets.
    pub has_datasets: bool,
    /// Whether to refuse what MLflow's own server refuses.
    pub is_strict: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

impl Relation {
    const ALL: [(&'static str, Self); 8] = [
        ("<=", Self::AtMost),
        (">=", Self::AtLeast),
        ("!=", Self::Unequal),
        ("<>", Self::Unequal),
        ("==", Self::Equal),
        ("<", Self::Less),
        (">", Self::Greater),
        ("=", Self::Equal),
    ];

    fn holds(self, order: Option<Ordering>) -> bool {
        match self {
            Self::Equal => order == Some(Ordering::Equal),
            Self::Unequal => order != Some(Ordering::Equal),
            Self::Less => order == Some(Ordering::Less),
            Self::AtMost => matches!(order, Some(Ordering::Less | Ordering::Equal)),
            Self::Greater => order == Some(Ordering::Greater),
            Self::AtLeast => matches!(order, Some(Ordering::Greater | Ordering::Equal)),
        }
    }
}

/// A number that is stored as text. The integer separates values above 2^53, such as seeds, that round to one float.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(super) struct Numeral(f64, i128);

impl Numeral {
    fn new(text: &str, rounded: f64) -> Self {
        Self(rounded, text.parse().unwrap_or(rounded as i128))
    }

    fn parse(text: &str) -> Option<Self> {
        Some(Self::new(text, text.parse().ok()?))
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Test {
    Number(Relation, f64),
    /// A text, such as a parameter, compared as a number.
    Numeral(Relation, Numeral),
    Text(Relation, String),
    Like {
        pattern: String,
        any_case: bool,
    },
    In {
        values: Vec<String>,
        is_in: bool,
    },
    Present(bool),
}

impl Test {
    fn holds(&self, cell: Option<Cell<'_>>) -> bool {
        let cell = match (self, cell) {
            (Self::Present(wanted), cell) => return cell.is_some() == *wanted,
            (_, None) => return false,
            (_, Some(cell)) => cell,
        };
        match (self, cell) {
            (Self::Number(relation, value), Cell::Number(found)) => {
                relation.holds(found.partial_cmp(value))
            }
            (_, Cell::AnyOf(texts)) => texts.iter().any(|text| self.fits(text)),
            (_, Cell::Text(text)) => self.fits(&text),
            (_, Cell::Number(_)) => false,
        }
    }

    fn fits(&self, text: &str) -> bool {
        match self {
            Self::Text(relation, value) => relation.holds(Some(text.cmp(value))),
            Self::Like { pattern, any_case } if *any_case => {
                is_like(&text.to_lowercase(), &pattern.to_lowercase())
            }
            Self::Like { pattern, .. } => is_like(text, pattern),
            Self::In { values, is_in } => values.iter().any(|value| value == text) == *is_in,
            Self::Numeral(relation, value) => {
                Numeral::parse(text).is_some_and(|found| relation.holds(found.partial_cmp(value)))
            }
            Self::Number(..) | Self::Present(_) => false,
        }
    }
}

/// Whether a text has the form of a pattern, in which `%` is any text and `_` any character.
fn is_like(text: &str, pattern: &str) -> bool {
    let text: Vec<char> = text.chars().collect();
    let pattern: Vec<char> = pattern.chars().collect();
    let (mut at, mut in_pattern) = (0, 0);
    // Where to go on after the last `%`, if what follows it does not fit here.
    let mut again: Option<(usize, usize)> = None;
    while at < text.len() {
        match pattern.get(in_pattern) {
            Some('%') => {
                again = Some((at, in_pattern + 1));
                in_pattern += 1;
            }
            Some(&wanted) if wanted == '_' || wanted == text[at] => {
                at += 1;
                in_pattern += 1;
            }
            _ => match &mut again {
                Some((from, behind)) => {
                    *from += 1;
                    (at, in_pattern) = (*from, *behind);
                }
                None => return false,
            },
        }
    }
    pattern[in_pattern..].iter().all(|rest| *rest == '%')
}

/// A filter: everything that fits all its comparisons. Without any it lets everything through.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Filter(Vec<(Field, Test)>);

impl Filter {
    /// Reads a filter.
    ///
    /// # Errors
    ///
    /// What is wrong with it, with what is allowed.
    pub fn parse(text: &str, grammar: &Grammar) -> Result<Self, String> {
        let mut reader = Reader::new(text);
        let mut tests = Vec::new();
        if reader.is_at_end() {
            return Ok(Self(tests));
        }
        loop {
            if tests.len() == MAX_COMPARISONS {
                return Err(format!(
                    "the filter has more than {MAX_COMPARISONS} comparisons; use fewer, or `in` with a list"
                ));
            }
            let parsed = reader.comparison(grammar);
            tests.push(parsed.map_err(|why| format!("filter {text:?} cannot be read: {why}"))?);
            if reader.is_at_end() {
                return Ok(Self(tests));
            }
            if !reader.takes_word("and") {
                return Err(format!(
                    "filter {text:?} cannot be read: {:?} stands where `and` is expected; comparisons are joined by `and` \
                     alone, without parentheses",
                    reader.rest()
                ));
            }
        }
    }

    /// A filter for the runs with these ids.
    pub fn of_runs(values: Vec<String>) -> Self {
        let test = Test::In {
            values,
            is_in: true,
        };
        Self(vec![(Field::Attribute("run_id"), test)])
    }

    /// Whether everything fits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its comparisons.
    pub(super) fn tests(&self) -> impl Iterator<Item = (&Field, &Test)> {
        self.0.iter().map(|(field, test)| (field, test))
    }

    /// What it looks at.
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.0.iter().map(|(field, _)| field)
    }

    /// Whether it lets this one through.
    pub fn holds(&self, entity: &impl Entity) -> bool {
        let mut tests = self.0.iter();
        tests.all(|(field, test)| test.holds(entity.cell(field)))
    }
}

/// A field to sort by.
#[derive(Debug, Clone, PartialEq)]
pub struct Order {
    /// The field.
    pub field: Field,
    /// Largest first.
    pub is_descending: bool,
    /// Whether texts that are numbers are sorted by value, before other texts. MLflow sorts them as text.
    pub is_numeric: bool,
}

impl Order {
    /// Reads `metrics.loss`, `metrics.loss ASC` or `metrics.loss desc`.
    ///
    /// # Errors
    ///
    /// What is wrong with it, with what is allowed.
    pub fn parse(text: &str, grammar: &Grammar) -> Result<Self, String> {
        let mut reader = Reader::new(text);
        let field = reader.field(grammar);
        let (field, _) = field.map_err(|why| format!("cannot sort by {text:?}: {why}"))?;
        let is_descending = !reader.takes_word("asc") && reader.takes_word("desc");
        if reader.is_at_end() {
            Ok(Self {
                is_numeric: !grammar.is_strict && matches!(field, Field::Param(_)),
                field,
                is_descending,
            })
        } else {
            Err(format!(
                "cannot sort by {text:?}: after the field, allowed are asc and desc"
            ))
        }
    }
}

/// Compares by the first field that differs. What lacks a field comes last, whatever the direction, and what is no number
/// just before it.
pub fn compare(orders: &[Order], one: &impl Entity, other: &impl Entity) -> Ordering {
    let place = |cell: &Option<Cell<'_>>| match cell {
        None => 2,
        Some(Cell::Number(number)) if number.is_nan() => 1,
        Some(_) => 0,
    };
    for order in orders {
        let (one, other) = (one.cell(&order.field), other.cell(&order.field));
        let (first, second) = (place(&one), place(&other));
        if first != second {
            return first.cmp(&second);
        }
        let found = match (&one, &other) {
            (Some(Cell::Number(one)), Some(Cell::Number(other))) => one.partial_cmp(other),
            (Some(Cell::Text(one)), Some(Cell::Text(other))) if order.is_numeric => {
                let number = |text: &str| Numeral::parse(text).filter(|number| !number.0.is_nan());
                match (number(one), number(other)) {
                    (Some(one), Some(other)) => one.partial_cmp(&other),
                    (Some(_), None) => return Ordering::Less,
                    (None, Some(_)) => return Ordering::Greater,
                    (None, None) => Some(one.cmp(other)),
                }
            }
            (Some(Cell::Text(one)), Some(Cell::Text(other))) => Some(one.cmp(other)),
            _ => None,
        };
        match found {
            None | Some(Ordering::Equal) => {}
            Some(found) if order.is_descending => return found.reverse(),
            Some(found) => return found,
        }
    }
    Ordering::Equal
}

/// Reads a text from its beginning to its end.
struct Reader<'a> {
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            rest: text.trim_start(),
        }
    }

    fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    fn rest(&self) -> String {
        self.rest.chars().take(40).collect()
    }

    fn go_on(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest.trim_start();
        taken
    }

    /// Letters, digits and what names have between them, as far as they go.
    fn word(&mut self) -> &'a str {
        let is_end = |letter: char| !(letter.is_alphanumeric() || "_./:-+".contains(letter));
        let end = self.rest.find(is_end).unwrap_or(self.rest.len());
        self.go_on(end)
    }

    fn takes_word(&mut self, wanted: &str) -> bool {
        let before = self.rest;
        let takes = self.word().eq_ignore_ascii_case(wanted);
        if !takes {
            self.rest = before;
        }
        takes
    }

    fn takes(&mut self, sign: &str) -> bool {
        let takes = self.rest.starts_with(sign);
        if takes {
            self.go_on(sign.len());
        }
        takes
    }

    /// What stands between two of the same quotes. A doubled quote is one of the text.
    fn quoted(&mut self, quotes: &str) -> Result<Option<String>, String> {
        let Some(quote) = self.rest.chars().next().filter(|&one| quotes.contains(one)) else {
            return Ok(None);
        };
        let mut text = String::new();
        let mut letters = self.rest.char_indices().skip(1).peekable();
        while let Some((at, letter)) = letters.next() {
            if letter != quote {
                text.push(letter);
            } else if letters.next_if(|(_, next)| *next == quote).is_some() {
                text.push(quote);
            } else {
                self.go_on(at + quote.len_utf8());
                return Ok(Some(text));
            }
        }
        Err(format!("{} is not closed", self.rest()))
    }

    fn field(&mut self, grammar: &Grammar) -> Result<(Field, Kind), String> {
        let shown = self.rest();
        let word = self.word();
        let (group, key) = match word.split_once('.') {
            Some((group, "")) => {
                let quoted = self.quoted("\"`")?;
                (group, quoted.ok_or(format!("{word} needs a name"))?)
            }
            Some((group, key)) => (group, key.to_owned()),
            None => ("attributes", word.to_owned()),
        };
        let attribute = |all: &[(&str, &'static str, Kind)]| {
            let mut all = all.iter();
            let found = all.find(|(written, ..)| written.eq_ignore_ascii_case(&key));
            found.map(|(_, name, kind)| (*name, *kind))
        };
        let found = match group.to_ascii_lowercase().as_str() {
            "metric" | "metrics" if grammar.has_metrics => {
                Some((Field::Metric(key.clone()), Kind::Number))
            }
            "param" | "params" | "parameter" | "parameters" | "metadata" | "request_metadata"
                if grammar.has_params =>
            {
                Some((Field::Param(key.clone()), Kind::Text))
            }
            "tag" | "tags" => Some((Field::Tag(key.clone()), Kind::Text)),
            "attribute" | "attributes" | "attr" | "run" | "trace" => {
                attribute(grammar.attributes).map(|(name, kind)| (Field::Attribute(name), kind))
            }
            "dataset" | "datasets" if grammar.has_datasets => {
                let all = [
                    ("name", "name", Kind::Id),
                    ("digest", "digest", Kind::Id),
                    ("context", "context", Kind::Id),
                ];
                attribute(&all).map(|(name, kind)| (Field::Dataset(name), kind))
            }
            _ => None,
        };
        found.ok_or_else(|| {
            let mut allowed = Vec::new();
            if grammar.has_metrics {
                allowed.push("metrics.NAME");
            }
            if grammar.has_params {
                allowed.push("params.NAME");
            }
            allowed.push("tags.NAME");
            allowed.extend(grammar.attributes.iter().map(|(written, ..)| *written));
            format!(
                "{shown:?} is not a field; allowed are {}",
                allowed.join(", ")
            )
        })
    }

    fn comparison(&mut self, grammar: &Grammar) -> Result<(Field, Test), String> {
        let (field, kind) = self.field(grammar)?;
        let is_named = matches!(field, Field::Param(_) | Field::Tag(_));
        let test = if self.takes_word("is") {
            let is_present = self.takes_word("not");
            if !self.takes_word("null") {
                return Err("after `is`, allowed are null and not null".to_owned());
            }
            if !is_named && grammar.is_strict {
                return Err("only parameters and tags can be null".to_owned());
            }
            Test::Present(is_present)
        } else if self.takes_word("like") {
            self.pattern(kind, false)?
        } else if self.takes_word("ilike") {
            self.pattern(kind, true)?
        } else if self.takes_word("in") {
            self.list(kind, true, grammar)?
        } else if self.takes_word("not") {
            if !self.takes_word("in") {
                return Err("after `not`, allowed is in".to_owned());
            }
            self.list(kind, false, grammar)?
        } else {
            let all = Relation::ALL;
            let relation = all.iter().find(|(sign, _)| self.rest.starts_with(sign));
            let Some((sign, relation)) = relation else {
                return Err(format!(
                    "{:?} stands where a comparison is expected; allowed are =, !=, <, <=, >, >=, like, ilike, in and is null",
                    self.rest()
                ));
            };
            self.go_on(sign.len());
            self.value(kind, *relation, grammar)?
        };
        Ok((field, test))
    }

    fn text(&mut self) -> Result<String, String> {
        let text = self.quoted("'\"")?;
        text.ok_or_else(|| {
            format!(
                "{:?} stands where a text in quotes is expected",
                self.rest()
            )
        })
    }

    fn pattern(&mut self, kind: Kind, any_case: bool) -> Result<Test, String> {
        if kind == Kind::Number {
            return Err("a number is not like a text".to_owned());
        }
        let pattern = self.text()?;
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(format!("a pattern has at most {MAX_PATTERN_BYTES} bytes"));
        }
        Ok(Test::Like { pattern, any_case })
    }

    fn list(&mut self, kind: Kind, is_in: bool, grammar: &Grammar) -> Result<Test, String> {
        if kind == Kind::Number || kind != Kind::Id && grammar.is_strict {
            return Err("this field cannot be one of a list".to_owned());
        }
        let mut values = Vec::new();
        if !self.takes("(") {
            return Err("a list begins with (".to_owned());
        }
        loop {
            values.push(self.text()?);
            if self.takes(")") {
                return Ok(Test::In { values, is_in });
            }
            if !self.takes(",") {
                return Err(
                    "the texts of a list have commas between them, and end with )".to_owned(),
                );
            }
        }
    }

    fn value(&mut self, kind: Kind, relation: Relation, grammar: &Grammar) -> Result<Test, String> {
        if let Some(text) = self.quoted("'\"")? {
            if kind == Kind::Number {
                return Err(format!(
                    "{text:?} is compared with a number; write it without quotes"
                ));
            }
            if !matches!(relation, Relation::Equal | Relation::Unequal) {
                return Err("texts are compared by =, !=, like and ilike".to_owned());
            }
            let text = match kind {
                Kind::Word => text.to_ascii_uppercase(),
                _ => text,
            };
            return Ok(Test::Text(relation, text));
        }
        let word = self.word();
        let number = word.parse::<f64>();
        match number {
            Ok(number) if kind == Kind::Number => Ok(Test::Number(relation, number)),
            Ok(number) if kind == Kind::Text && !grammar.is_strict => {
                Ok(Test::Numeral(relation, Numeral::new(word, number)))
            }
            Ok(_) => Err(format!("{word} is compared with a text; write '{word}'")),
            Err(_) if kind == Kind::Number => Err(format!("{word:?} is not a number")),
            Err(_) => Err(format!("{word:?} is not in quotes; write '{word}'")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const GRAMMAR: Grammar = Grammar {
        attributes: &[
            ("status", "status", Kind::Word),
            ("run_id", "run_id", Kind::Id),
            ("start_time", "start_time", Kind::Number),
        ],
        has_metrics: true,
        has_params: true,
        has_datasets: true,
        is_strict: true,
    };
    const OURS: Grammar = Grammar {
        is_strict: false,
        ..GRAMMAR
    };

    /// Values by the text of their field.
    struct Things(BTreeMap<&'static str, Cell<'static>>);

    impl Entity for Things {
        fn cell(&self, field: &Field) -> Option<Cell<'_>> {
            let name = match field {
                Field::Metric(key) => format!("metrics.{key}"),
                Field::Param(key) => format!("params.{key}"),
                Field::Tag(key) => format!("tags.{key}"),
                Field::Attribute(key) => (*key).to_owned(),
                Field::Dataset(key) => format!("dataset.{key}"),
            };
            self.0.get(name.as_str()).cloned()
        }
    }

    fn run() -> Things {
        Things(BTreeMap::from([
            ("metrics.val loss", Cell::Number(0.25)),
            ("metrics.nan", Cell::Number(f64::NAN)),
            ("params.lr", Cell::text("0.01")),
            ("params.model", Cell::text("CNN")),
            ("tags.mlflow.runName", Cell::text("it's me")),
            ("status", Cell::text("FAILED")),
            ("run_id", Cell::text("run-17")),
            ("start_time", Cell::Number(1000.0)),
            (
                "dataset.name",
                Cell::AnyOf(vec!["train".into(), "test".into()]),
            ),
        ]))
    }

    #[test]
    fn comparisons_hold_together_or_not_at_all() {
        let holds = |text: &str| Filter::parse(text, &OURS).unwrap().holds(&run());
        for text in [
            "",
            "  ",
            "metrics.`val loss` < 0.3 and params.model = 'CNN' AND status = 'failed'",
            "metric.\"val loss\" = 25e-2",
            "params.model ILIKE 'c_n' and params.model like 'C%' and params.model LIKE '%N'",
            "tags.mlflow.runName = 'it''s me'",
            "run_id in ('run-1', 'run-17') and run_id NOT IN ('run-2')",
            "params.none is null and params.lr IS NOT NULL",
            "params.lr >= 0.01 and params.lr = 0.010",
            "start_time<=1000 and start_time>-1",
            "dataset.name = 'test'",
            "metrics.nan != 1",
        ] {
            assert!(holds(text), "{text}");
        }
        for text in [
            "params.model LIKE 'c%'",
            "metrics.none > 0",
            "params.none != 'x'",
            "metrics.`val loss` < 0.3 and params.model = 'RNN'",
            "metrics.nan > 0",
            "dataset.name = 'other'",
            "params.model like 'CN_N'",
        ] {
            assert!(!holds(text), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_read_is_refused_with_what_is_allowed() {
        for (text, told) in [
            ("acc >", "is not a field; allowed are metrics.NAME"),
            ("metrics.acc > 'x'", "without quotes"),
            ("params.n = 2", "write '2'"),
            ("params.n > '2'", "texts are compared by"),
            ("params.n = two", "write 'two'"),
            ("metrics.acc LIKE '1'", "not like a text"),
            ("metrics.acc > 0 OR metrics.acc < 1", "joined by `and`"),
            ("(params.n = '2')", "is not a field"),
            ("params.n IN ('1', '2')", "cannot be one of a list"),
            ("metrics.acc IS NULL", "only parameters and tags"),
            ("params.n = 'x", "is not closed"),
            ("metrics. > 1", "needs a name"),
        ] {
            let error = Filter::parse(text, &GRAMMAR).unwrap_err();
            assert!(error.contains(told), "{text}: {error}");
        }
    }

    #[test]
    fn what_lacks_the_field_comes_last_in_either_direction() {
        let with = |number| Things(BTreeMap::from([("metrics.a", Cell::Number(number))]));
        let things = [
            with(2.0),
            with(f64::NAN),
            with(1.0),
            Things(BTreeMap::new()),
        ];
        for (text, expected) in [
            ("metrics.a", [2, 0, 1, 3]),
            ("metrics.a ASC", [2, 0, 1, 3]),
            ("metrics.a desc", [0, 2, 1, 3]),
        ] {
            let order = [Order::parse(text, &GRAMMAR).unwrap()];
            let mut found = [0, 1, 2, 3];
            found.sort_by(|&one, &other| compare(&order, &things[one], &things[other]));
            assert_eq!(found, expected, "{text}");
        }
        for text in ["metrics.a sideways", "colour", ""] {
            assert!(Order::parse(text, &GRAMMAR).is_err(), "{text}");
        }
    }
}
