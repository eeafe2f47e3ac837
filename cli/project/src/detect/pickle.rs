//! Scans a pickle's opcodes to find its imports.
//!
//! Architecture invariant: nothing is loaded, called or imported, and the limits below bound time and memory for any
//! input. The scan identifies the framework and is not a security check: models are loaded in a sandbox.

use super::packages;
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

/// Maximum opcodes to scan (tens of milliseconds of work). The model's class appears near the start of a pickle.
const MAX_OPCODES: usize = 2_000_000;
/// Maximum bytes read, including opcode arguments.
const MAX_BYTES: u64 = 64 << 20;
const MAX_IMPORTS: usize = 100;
const MAX_MEMO_STRINGS: usize = 10_000;
/// Upper bound on the length of a module name, class name or version.
const MAX_STRING_BYTES: usize = 256;
/// Number of bytes searched for further imports after the first joblib array starts.
const TAIL_SCAN_BYTES: u64 = 4 << 20;

const JOBLIB_ARRAY: &str = "joblib.numpy_pickle.NumpyArrayWrapper";
const SKLEARN_VERSION: &str = "_sklearn_version";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PickleInfo {
    /// Imported classes and functions, in order of appearance.
    pub imports: Vec<PickleImport>,
    /// Description of the top-level value if it is a built-in container, such as `a dict`.
    pub container: Option<&'static str>,
    /// scikit-learn version that wrote the pickle. Other versions may fail to load it.
    pub sklearn_version: Option<String>,
    /// Whether joblib embedded raw arrays between the opcodes, which plain pickle cannot read.
    pub has_arrays: bool,
    /// Whether the scan reached the STOP opcode.
    pub is_complete: bool,
}

/// A class or function that a pickle imports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PickleImport {
    /// Module path, such as `sklearn.pipeline`.
    pub module: String,
    /// Name within the module, such as `Pipeline`.
    pub name: String,
}

impl PickleImport {
    /// Returns the top-level package, such as `sklearn`.
    pub fn package(&self) -> &str {
        self.module.split('.').next().unwrap_or_default()
    }

    /// Returns the qualified name, such as `sklearn.pipeline.Pipeline`.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", self.module, self.name)
    }
}

impl PickleInfo {
    /// Returns the class of the pickled object: the first import that is not a helper for unpickling.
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

enum Argument {
    /// A fixed number of bytes.
    Fixed(u64),
    Line,
    /// Two lines: a module and a name.
    TwoLines,
    /// Data preceded by a length field of the given width in bytes.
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

/// Collects a pickle's imports, up to STOP, an unknown opcode, or the limit on bytes or opcodes scanned.
///
/// # Errors
///
/// Fails if reading fails. A truncated pickle is not an error.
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
    /// Strings in the pickle memo, by index.
    memo: BTreeMap<u64, String>,
    memo_len: u64,
    /// The two values most recently pushed on the pickle's stack, if they are strings.
    top: [Option<String>; 2],
    /// The first, second and most recent opcodes that pushed a value. [`container_kind`] uses them.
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
            // Stop parsing opcodes here: in a joblib file, raw array data follows an array's BUILD opcode.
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
                    // Skip the PROTO and FRAME opcodes, which do not change the pickle's stack.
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

    /// Stores the top of the stack in the pickle memo if it is a string. Other values take an index but are not kept.
    fn memoize(&mut self, number: u64) {
        self.memo_len = self.memo_len.max(number.saturating_add(1));
        if let Some(text) = &self.top[1]
            && self.memo.len() < MAX_MEMO_STRINGS
        {
            self.memo.insert(number, text.clone());
        }
    }

    /// Searches the bytes after joblib's first embedded array for further imports and the scikit-learn version.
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
            // The line is too long to be a name, so skip it.
            self.source.skip_until(b'\n')?;
            return Ok(String::new());
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Consumes `length` bytes. Returns them only if they are text of at most [`MAX_STRING_BYTES`].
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

/// Identifies a top-level dict, list or tuple from the first two value-producing opcodes and the last one.
fn container_kind([first, second, last]: [u8; 3]) -> Option<&'static str> {
    match (first, second, last) {
        (b'}', ..) | (b'(', b'd', _) => Some("a dict"),
        (b']', ..) | (b'(', b'l', _) => Some("a list"),
        (b')', ..) | (_, _, b't' | 0x85..=0x87) => Some("a tuple"),
        _ => None,
    }
}

fn find_short_strings(bytes: &[u8]) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = bytes;
    while let Some(at) = rest.iter().position(|byte| *byte == 0x8c) {
        rest = &rest[at + 1..];
        let text = rest.split_first().and_then(|(length, tail)| {
            // Recognise a string by the MEMOIZE opcode that pickle writes after its first occurrence.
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
