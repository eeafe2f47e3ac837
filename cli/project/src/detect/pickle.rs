//! What a pickle would import if it were loaded, read off its opcodes.
//!
//! Architecture invariant: nothing here is ever loaded, called or imported, and a file costs no more time
//! or memory than the bounds below, whoever wrote it. What is found says which framework wrote a pickle,
//! not whether it is harmless: that is for the sandbox in which models are loaded.

use super::packages;
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

/// Opcodes that are looked at: some tens of milliseconds. What a model is stands at its beginning.
const MAX_OPCODES: usize = 2_000_000;
/// Bytes of text and of numbers between them.
const MAX_BYTES: u64 = 64 << 20;
/// Names that are kept, and texts that later opcodes may refer to.
const MAX_IMPORTS: usize = 100;
const MAX_MEMO_STRINGS: usize = 10_000;
/// No module, class or version is longer.
const MAX_STRING_BYTES: usize = 256;
/// Behind an array joblib goes on; what it needs from there on is looked for in so many bytes.
const TAIL_SCAN_BYTES: u64 = 4 << 20;

const JOBLIB_ARRAY: &str = "joblib.numpy_pickle.NumpyArrayWrapper";
const SKLEARN_VERSION: &str = "_sklearn_version";

/// What was seen of a pickle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PickleInfo {
    /// Classes and functions that it would import, in order, with their modules.
    pub imports: Vec<PickleImport>,
    /// What it holds when that is no object with methods: `a dict`.
    pub container: Option<&'static str>,
    /// The release of scikit-learn that wrote it: others may not read it.
    pub sklearn_version: Option<String>,
    /// Joblib wrote it: there are arrays between the opcodes, and pickle itself cannot read it.
    pub has_arrays: bool,
    /// It was read to its end.
    pub is_complete: bool,
}

/// A class or a function.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PickleImport {
    /// `sklearn.pipeline`.
    pub module: String,
    /// `Pipeline`.
    pub name: String,
}

impl PickleImport {
    /// `sklearn`.
    pub fn package(&self) -> &str {
        self.module.split('.').next().unwrap_or_default()
    }

    /// `sklearn.pipeline.Pipeline`.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", self.module, self.name)
    }
}

impl PickleInfo {
    /// The class of what it holds: the first that is imported, but for what only puts objects together.
    pub fn class(&self) -> Option<&PickleImport> {
        let helper_modules = [
            "copyreg",
            "copy_reg",
            "builtins",
            "__builtin__",
            "cloudpickle",
        ];
        self.imports
            .iter()
            .find(|name| !helper_modules.contains(&name.package()))
    }
}

/// What follows an opcode.
enum Argument {
    /// So many bytes.
    Fixed(u64),
    /// A line.
    Line,
    /// Two lines.
    TwoLines,
    /// Bytes, behind their number in so many bytes.
    LengthPrefixed(u64),
}

fn argument(opcode: u8) -> Option<Argument> {
    use Argument::{Fixed, LengthPrefixed, Line, TwoLines};
    Some(match opcode {
        b'('
        | b'.'
        | b'0'
        | b'1'
        | b'2'
        | b'N'
        | b'Q'
        | b'R'
        | b'a'
        | b'b'
        | b'd'
        | b'}'
        | b'e'
        | b'l'
        | b']'
        | b'o'
        | b's'
        | b't'
        | b')'
        | b'u'
        | 0x81
        | 0x85..=0x89
        | 0x8f..=0x94
        | 0x97
        | 0x98 => Fixed(0),
        b'K' | b'h' | b'q' | 0x80 | 0x82 => Fixed(1),
        b'M' | 0x83 => Fixed(2),
        b'J' | b'j' | b'r' | 0x84 => Fixed(4),
        b'G' | 0x95 => Fixed(8),
        b'F' | b'I' | b'L' | b'P' | b'S' | b'V' | b'g' | b'p' => Line,
        b'c' | b'i' => TwoLines,
        b'U' | b'C' | 0x8a | 0x8c => LengthPrefixed(1),
        b'T' | b'X' | b'B' | 0x8b => LengthPrefixed(4),
        0x8d | 0x8e | 0x96 => LengthPrefixed(8),
        _ => return None,
    })
}

/// Reads opcodes until the end, the first that is none, or a bound.
///
/// # Errors
///
/// When the file cannot be read. One that ends in the middle is no error.
pub fn scan(source: &mut impl BufRead) -> io::Result<PickleInfo> {
    let mut scan = PickleScanner {
        source: source.take(MAX_BYTES),
        info: PickleInfo::default(),
        memo: BTreeMap::new(),
        memo_len: 0,
        top: [None, None],
        opcodes: [0; 3],
    };
    match scan.run() {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(scan.info),
    }
}

struct PickleScanner<R> {
    source: io::Take<R>,
    info: PickleInfo,
    /// Texts that later opcodes may refer to, by their number.
    memo: BTreeMap<u64, String>,
    memo_len: u64,
    /// The two things pushed last, where they are texts.
    top: [Option<String>; 2],
    /// The first two opcodes that make something, and the last.
    opcodes: [u8; 3],
}

impl<R: BufRead> PickleScanner<R> {
    fn run(&mut self) -> io::Result<()> {
        for _ in 0..MAX_OPCODES {
            let opcode = self.number(1)? as u8;
            let Some(argument) = argument(opcode) else {
                return Ok(());
            };
            if opcode == b'.' {
                self.info.is_complete = true;
                self.info.container = container_kind(self.opcodes);
                return Ok(());
            }
            // Behind the object that stands for an array are the array's own bytes.
            if opcode == b'b' && self.info.has_arrays {
                self.info.container = container_kind([self.opcodes[0], self.opcodes[1], opcode]);
                return self.scan_after_arrays();
            }
            self.step(opcode, argument)?;
        }
        Ok(())
    }

    fn step(&mut self, opcode: u8, argument: Argument) -> io::Result<()> {
        let text = match argument {
            Argument::Fixed(0) => None,
            Argument::Fixed(bytes) => {
                let number = self.number(bytes)?;
                match opcode {
                    b'h' | b'j' => self.memo.get(&number).cloned(),
                    b'q' | b'r' => {
                        self.memoize(number);
                        return Ok(());
                    }
                    // Version and frame push nothing.
                    0x80 | 0x95 => return Ok(()),
                    _ => None,
                }
            }
            Argument::Line => {
                let line = self.line()?;
                match opcode {
                    b'g' => line
                        .parse()
                        .ok()
                        .and_then(|at: u64| self.memo.get(&at).cloned()),
                    b'p' => {
                        if let Ok(number) = line.parse() {
                            self.memoize(number);
                        }
                        return Ok(());
                    }
                    b'S' | b'V' => Some(line.trim_matches(['\'', '"']).to_owned()),
                    _ => None,
                }
            }
            Argument::TwoLines => {
                let (module, name) = (self.line()?, self.line()?);
                self.import(module, name);
                None
            }
            Argument::LengthPrefixed(bytes) => {
                let length = self.number(bytes)?;
                let is_text = matches!(opcode, b'U' | b'T' | b'X' | 0x8c | 0x8d);
                self.bytes(length, is_text)?
            }
        };
        match opcode {
            0x94 => {
                self.memoize(self.memo_len);
                return Ok(());
            }
            0x93 => {
                if let [Some(module), Some(name)] = std::mem::take(&mut self.top) {
                    self.import(module, name);
                }
            }
            _ => {}
        }
        if self.top[1].as_deref() == Some(SKLEARN_VERSION) && text.is_some() {
            self.info.sklearn_version.clone_from(&text);
        }
        self.top = [self.top[1].take(), text];
        let slot = self
            .opcodes
            .iter()
            .position(|recorded| *recorded == 0)
            .unwrap_or(2);
        self.opcodes[slot] = opcode;
        Ok(())
    }

    fn import(&mut self, module: String, name: String) {
        let name = PickleImport { module, name };
        self.info.has_arrays |= name.qualified_name() == JOBLIB_ARRAY;
        let has_room = self.info.imports.len() < MAX_IMPORTS && !name.module.is_empty();
        if has_room && !self.info.imports.contains(&name) {
            self.info.imports.push(name);
        }
    }

    /// Keeps the newest text under its number. Whatever else is remembered takes a number too.
    fn memoize(&mut self, number: u64) {
        self.memo_len = self.memo_len.max(number.saturating_add(1));
        if let Some(text) = &self.top[1]
            && self.memo.len() < MAX_MEMO_STRINGS
        {
            self.memo.insert(number, text.clone());
        }
    }

    /// Behind the first array only what matters is looked for: what else it would import, and which release
    /// wrote it.
    fn scan_after_arrays(&mut self) -> io::Result<()> {
        let mut rest = Vec::new();
        (&mut self.source)
            .take(TAIL_SCAN_BYTES)
            .read_to_end(&mut rest)?;
        let strings = find_short_strings(&rest);
        for pair in strings.windows(2) {
            if pair[0] == SKLEARN_VERSION {
                self.info.sklearn_version = Some(pair[1].to_owned());
            } else if pair[0].contains('.') && packages::for_module(pair[0]).is_some() {
                self.import(pair[0].to_owned(), pair[1].to_owned());
            }
        }
        Ok(())
    }

    fn number(&mut self, bytes: u64) -> io::Result<u64> {
        let mut number = [0; 8];
        self.source.read_exact(&mut number[..bytes as usize])?;
        Ok(u64::from_le_bytes(number))
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        (&mut self.source)
            .take(MAX_STRING_BYTES as u64)
            .read_until(b'\n', &mut line)?;
        if line.pop() != Some(b'\n') {
            // Longer than any name: numbers are, and nothing is to be learned from them.
            self.source.skip_until(b'\n')?;
            return Ok(String::new());
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Passes over bytes, keeping them where they are a text that matters.
    fn bytes(&mut self, length: u64, is_text: bool) -> io::Result<Option<String>> {
        if is_text && length <= MAX_STRING_BYTES as u64 {
            let mut text = vec![0; length as usize];
            self.source.read_exact(&mut text)?;
            return Ok(Some(String::from_utf8_lossy(&text).into_owned()));
        }
        let skipped = io::copy(&mut (&mut self.source).take(length), &mut io::sink())?;
        if skipped < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(None)
    }
}

/// What an object without methods is, by the first two opcodes that made something and the last.
fn container_kind([first, second, last]: [u8; 3]) -> Option<&'static str> {
    match (first, second, last) {
        (b'}', ..) | (b'(', b'd', _) => Some("a dict"),
        (b']', ..) | (b'(', b'l', _) => Some("a list"),
        (b')', ..) | (_, _, b't' | 0x85..=0x87) => Some("a tuple"),
        _ => None,
    }
}

/// Short texts as opcodes write them, wherever they are among other bytes.
fn find_short_strings(bytes: &[u8]) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = bytes;
    while let Some(at) = rest.iter().position(|byte| *byte == 0x8c) {
        rest = &rest[at + 1..];
        let text = rest.split_first().and_then(|(length, tail)| {
            // What is written for the first time is remembered.
            let (text, next) = tail.split_at_checked(usize::from(*length))?;
            let is_text = next.first() == Some(&0x94) && text.iter().all(u8::is_ascii_graphic);
            str::from_utf8(text)
                .ok()
                .filter(|text| is_text && !text.is_empty())
        });
        if let Some(text) = text {
            found.push(text);
            rest = &rest[1 + text.len()..];
        }
    }
    found
}
