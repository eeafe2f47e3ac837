//! Parses CSV lists of people exported from spreadsheets and HR systems.

use cli_output::failure::{Failure, on_path, read_text};
use csv::StringRecord;
use jiff::civil::Date;
use platform_proto::http::PersonRow;
use platform_spec::UserName;
use std::collections::BTreeMap;
use std::path::Path;

const MAX_FILE_BYTES: u64 = 16 << 20;
const SEPARATORS: [u8; 4] = *b",;\t|";
/// Number of rows to search for the header, since exports often start with a title.
const HEADER_SEARCH_ROWS: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Column {
    User,
    Name,
    Email,
    Team,
    OsUsers,
    Joined,
    Left,
}

impl Column {
    /// Returns the known column that a CSV header cell names, ignoring case, spaces and punctuation.
    fn from_header(header: &str) -> Option<Self> {
        let chars = header.chars().filter(|ch| ch.is_alphanumeric());
        Some(match chars.collect::<String>().to_lowercase().as_str() {
            "user" | "username" | "login" => Self::User,
            "name" | "fullname" | "displayname" => Self::Name,
            "email" | "mail" | "emailaddress" | "workemail" => Self::Email,
            "team" | "department" => Self::Team,
            "osuser" | "osusers" | "unixuser" | "unixusers" => Self::OsUsers,
            "joined" | "startdate" | "hiredate" => Self::Joined,
            "left" | "enddate" | "terminationdate" => Self::Left,
            _ => return None,
        })
    }

    fn is_identifier(self) -> bool {
        matches!(self, Self::User | Self::Email)
    }
}

#[derive(Debug, PartialEq)]
pub struct PeopleFile {
    pub people: Vec<PersonRow>,
    /// Names of unrecognised columns.
    pub ignored: Vec<String>,
}

/// Reads and parses a CSV list of people. Errors include the file's path.
pub fn read(path: &Path) -> Result<PeopleFile, Failure> {
    let bytes = path.metadata().map_err(on_path("read", path))?.len();
    let parsed = match bytes > MAX_FILE_BYTES {
        true => Err(Failure::usage(format!("file is too large ({bytes} bytes)"))
            .allowed(format!("at most {} MiB", MAX_FILE_BYTES >> 20))),
        false => parse(&read_text(path)?),
    };
    parsed.map_err(with_context(path.display().to_string()))
}

fn with_context(context: String) -> impl FnOnce(Failure) -> Failure {
    move |mut failure| {
        failure.body.message = format!("{context}: {}", failure.body.message);
        failure
    }
}

/// Returns the non-empty rows with their line numbers.
fn rows(text: &str, separator: u8) -> impl Iterator<Item = (u64, StringRecord)> {
    let mut builder = csv::ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All);
    // Parsing cannot fail: the input is in memory, and rows may have any number of cells.
    let rows = builder
        .from_reader(text.as_bytes())
        .into_records()
        .flatten();
    let rows = rows.filter(|row| row.iter().any(|cell| !cell.is_empty()));
    rows.map(|row| (row.position().map_or(0, csv::Position::line), row))
}

/// Finds the header: the first row with the most known column names. Returns the CSV separator and the row's index.
fn find_header(text: &str) -> Option<(u8, usize)> {
    let candidates = SEPARATORS.into_iter().flat_map(|separator| {
        let rows = rows(text, separator).take(HEADER_SEARCH_ROWS).enumerate();
        rows.filter_map(move |(index, (_, row))| {
            let known: Vec<Column> = row.iter().filter_map(Column::from_header).collect();
            let is_header = known.iter().any(|column| column.is_identifier());
            is_header.then_some((std::cmp::Reverse(known.len()), index, separator))
        })
    });
    let best = candidates.min_by_key(|(known, index, _)| (*known, *index));
    best.map(|(_, index, separator)| (separator, index))
}

fn parse(text: &str) -> Result<PeopleFile, Failure> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let no_header = || {
        Failure::usage("no header row with a user or email column found").allowed(
            "CSV with any of these columns: user, name, email, team, os_users, joined, left",
        )
    };
    let (separator, index) = find_header(&text).ok_or_else(no_header)?;
    let mut rows = rows(&text, separator).skip(index);
    let (_, header) = rows.next().ok_or_else(no_header)?;
    let (mut columns, mut ignored) = (BTreeMap::new(), Vec::new());
    for (position, title) in header
        .iter()
        .enumerate()
        .filter(|(_, title)| !title.is_empty())
    {
        match Column::from_header(title).map(|column| columns.insert(column, position)) {
            None => ignored.push(title.to_owned()),
            Some(None) => {}
            Some(Some(other)) => {
                let message = format!(
                    "columns {:?} and {title:?} map to the same field",
                    &header[other]
                );
                return Err(Failure::usage(message).hint("rename or remove one of them"));
            }
        }
    }
    let mut people: BTreeMap<String, (u64, PersonRow)> = BTreeMap::new();
    for (line, row) in rows.filter(|(_, row)| *row != header) {
        let person = parse_person(&row, &columns, header.len())
            .map_err(with_context(format!("line {line}")))?;
        match people.get(&person.user) {
            Some((first, known)) if *known != person => {
                let message = format!(
                    "lines {first} and {line} have conflicting data for {}",
                    person.user
                );
                return Err(Failure::usage(message)
                    .hint("use one row and a unique user name for each person"));
            }
            _ => people.insert(person.user.clone(), (line, person)),
        };
    }
    if people.is_empty() {
        return Err(Failure::usage("no rows found below the header"));
    }
    let people = people.into_values().map(|(_, person)| person).collect();
    Ok(PeopleFile { people, ignored })
}

fn parse_person(
    row: &StringRecord,
    columns: &BTreeMap<Column, usize>,
    width: usize,
) -> Result<PersonRow, Failure> {
    if row.iter().skip(width).any(|cell| !cell.is_empty()) {
        return Err(Failure::usage(format!(
            "the row has more cells than the header ({width} columns)"
        ))
        .hint("put quotes around a cell that contains the separator"));
    }
    // Reject multi-line cells, which suggest that an unclosed quote has swallowed the following rows.
    if columns
        .values()
        .any(|position| row.get(*position).is_some_and(|cell| cell.contains('\n')))
    {
        return Err(Failure::usage("a cell has several lines").hint("check for an unclosed quote"));
    }
    let cell = |column| {
        columns
            .get(&column)
            .and_then(|position| row.get(*position))
            .filter(|cell| !cell.is_empty())
    };
    let text = |column| cell(column).map(str::to_owned);
    let user = cell(Column::User).or(cell(Column::Email));
    let user = user.ok_or_else(|| Failure::usage("the row has neither user nor email"))?;
    let user = user.split('@').next().unwrap_or(user).to_lowercase();
    UserName::new(&user)
        .map_err(|error| Failure::usage(error.to_string()).allowed(error.allowed))?;
    let os_users = cell(Column::OsUsers)
        .unwrap_or_default()
        .split([' ', ',', ';', '|']);
    Ok(PersonRow {
        user,
        name: text(Column::Name),
        email: text(Column::Email),
        team: text(Column::Team),
        os_users: os_users
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect(),
        joined: cell(Column::Joined).map(parse_date).transpose()?,
        left: cell(Column::Left).map(parse_date).transpose()?,
    })
}

/// Parses a date and drops any time of day. Rejects ambiguous formats such as 01/02/2026.
fn parse_date(text: &str) -> Result<String, Failure> {
    let day = text.split(['T', ' ']).next().unwrap_or(text);
    let formats = ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y"].into_iter();
    let mut dates = formats.filter_map(|format| Date::strptime(format, day).ok());
    let date = dates.find(|date| date.year() >= 1900);
    date.map(|date| date.to_string()).ok_or_else(|| {
        Failure::usage(format!(
            "{text:?} is not a date, or the order of day and month is ambiguous"
        ))
        .allowed("2026-11-02, 2026/11/02 or 02.11.2026")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_csv_dialects() {
        let expected = PersonRow {
            user: "eng-07".to_owned(),
            team: Some("search, ads".to_owned()),
            os_users: vec!["e07".to_owned(), "Eng07".to_owned()],
            joined: Some("2026-03-02".to_owned()),
            ..PersonRow::default()
        };
        for text in [
            "user,team,os_users,joined\neng-07,\"search, ads\",e07 Eng07,2026-03-02",
            "sep=;\r\nUser Name;Department;OS users;Start date\r\n;;;\r\nENG-07;search, ads;e07,Eng07;2.3.2026\r\n",
            "Engineers\r\rjoined\tlogin\tteam\tos_user\t\r2026/03/02 00:00\t eng-07 \tsearch, ads\te07;Eng07\t\r",
        ] {
            assert_eq!(
                parse(text).unwrap().people,
                std::slice::from_ref(&expected),
                "{text}"
            );
        }
    }

    #[test]
    fn derives_user_from_email_and_reports_ignored_columns() {
        let file = parse("E-Mail,Salary\nEng-07@example.com,1\nEng-07@example.com,1\n").unwrap();
        assert_eq!(
            (file.people.len(), file.people[0].user.as_str()),
            (1, "eng-07")
        );
        assert_eq!(file.ignored, ["Salary"]);
    }

    #[test]
    fn rejects_ambiguous_input_with_line_number() {
        for (text, message) in [
            ("eng-01\neng-02\n", "no header row"),
            ("user\n\n", "no rows found below"),
            ("user,login\na,b\n", "map to the same field"),
            (
                "user,joined\na,01/02/2026\n",
                "line 2: \"01/02/2026\" is not a date",
            ),
            ("user,joined\na,01.02.26\n", "is not a date"),
            ("user,team\na,x\nb,y,z\n", "line 3: the row has more cells"),
            (
                "user,team\na,\"x\nb,y\n",
                "line 2: a cell has several lines",
            ),
            ("user,team\r\na,x\r\n,y\r\n", "line 3: the row has neither"),
            ("user\neng 07\n", "line 2: user \"eng 07\" is not valid"),
            ("email\na@one.example\na@two.example\n", "lines 2 and 3"),
        ] {
            let error = parse(text).unwrap_err().body.message;
            assert!(error.contains(message), "{text:?}: {error}");
        }
    }
}
