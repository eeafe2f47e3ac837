//! Extracts the definitions, imports and paths of a Rust file, without its `#[cfg(test)]` code.
//!
//! It scans tokens, because a syntax tree would hide the paths in macro calls such as `select!` and the route table.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};

const ITEM_KEYWORDS: &[&str] = &[
    "const", "enum", "fn", "static", "struct", "trait", "type", "union",
];
/// Keys of serde attributes whose string is a path.
const PATH_KEYS: &[&str] = &[
    "default",
    "deserialize_with",
    "serialize_with",
    "skip_serializing_if",
    "with",
];

#[derive(Default)]
pub struct Syntax {
    /// The items that the module defines, and whether each has a `pub` of any kind.
    pub items: BTreeMap<String, bool>,
    /// Capitalised arguments of top-level macro calls, which may be the names of items that the macro defines.
    pub macro_arguments: BTreeSet<String>,
    /// Flattened `use` declarations. Those inside functions come last.
    pub imports: Vec<Import>,
    /// Paths used in the code. A lone lower-case identifier is taken for a variable and skipped, unless it is called.
    pub paths: BTreeSet<Vec<String>>,
    /// All identifiers, and each field access or method call as `receiver.name`.
    pub words: BTreeSet<String>,
    pub(crate) children: Vec<ModDeclaration>,
}

/// One leaf of a `use` declaration.
pub struct Import {
    /// The name that the import binds, or `*`.
    pub name: String,
    /// The path, without a final `*` or `self`.
    pub path: Vec<String>,
    /// Whether the import is a re-export.
    pub is_public: bool,
}

pub(crate) struct ModDeclaration {
    pub name: String,
    pub is_public: bool,
    pub path_attribute: Option<String>,
    pub inline: Option<Syntax>,
}

/// A token in a form that slice patterns can match.
struct Token {
    /// The token's text, or the opening delimiter of a group. `::` is one token.
    text: String,
    inner: Vec<Token>,
}

#[derive(Clone, Copy, PartialEq)]
enum Position {
    Module,
    MacroCall,
    Nested,
}

impl Syntax {
    pub fn all_paths(&self) -> impl Iterator<Item = &[String]> {
        let imported = self.imports.iter().map(|import| &import.path);
        imported.chain(&self.paths).map(Vec::as_slice)
    }

    pub(crate) fn parse(text: &str) -> Result<Self, proc_macro2::LexError> {
        Ok(Self::parse_module(&tokens(text.parse()?)))
    }

    fn parse_module(tokens: &[Token]) -> Self {
        let mut syntax = Self::default();
        syntax.scan(tokens, Position::Module);
        syntax
    }

    fn scan(&mut self, tokens: &[Token], position: Position) {
        let texts = texts(tokens);
        let mut is_public = false;
        let mut path_attribute = None;
        let mut at = 0;
        while at < tokens.len() {
            let (before, rest) = texts.split_at(at);
            at += match rest {
                ["#", "[", ..] => {
                    let attribute = &tokens[at + 1].inner;
                    if is_cfg_test(attribute) {
                        path_attribute = None;
                        element_length(rest)
                    } else {
                        match self::texts(attribute)[..] {
                            ["path", "=", file] => path_attribute = Some(file.replace('"', "")),
                            ["doc", ..] => {}
                            _ => self.scan(attribute, Position::Nested),
                        }
                        2
                    }
                }
                ["pub", ..] => {
                    is_public = true;
                    1
                }
                ["use", next, ..] if *next != "<" => {
                    let length = rest.iter().take_while(|text| **text != ";").count();
                    let known = self.imports.len();
                    self.scan_use(&tokens[at + 1..at + length], &[], is_public);
                    if position == Position::Module {
                        self.imports.rotate_left(known);
                    }
                    length
                }
                ["mod", name, body @ (";" | "{"), ..] => {
                    let inline = (*body == "{").then(|| Self::parse_module(&tokens[at + 2].inner));
                    self.children.push(ModDeclaration {
                        name: (*name).to_owned(),
                        is_public,
                        path_attribute: path_attribute.take(),
                        inline,
                    });
                    3
                }
                ["(" | "[" | "{", ..] => {
                    let inner = match (position, before) {
                        (Position::Module, [.., "!"]) => Position::MacroCall,
                        _ => Position::Nested,
                    };
                    self.scan(&tokens[at].inner, inner);
                    1
                }
                [key, "=", path, ..] if PATH_KEYS.contains(key) && path.starts_with('"') => {
                    let segments = path.trim_matches('"').split("::");
                    self.paths.insert(segments.map(str::to_owned).collect());
                    3
                }
                [word, ..] if is_identifier(word) => {
                    self.scan_word(before, rest, position, is_public);
                    1
                }
                _ => 1,
            };
            is_public &= !matches!(texts[at - 1], ";" | "{");
        }
    }

    /// Records the identifier `rest[0]`, and the path or definition that starts with it.
    fn scan_word(&mut self, before: &[&str], rest: &[&str], position: Position, is_public: bool) {
        let word = rest[0];
        self.words.insert(word.to_owned());
        let is_definition = match before {
            [.., "'" | "*", "static" | "const"] => false,
            [.., "macro_rules", "!"] => true,
            [.., keyword] => ITEM_KEYWORDS.contains(keyword),
            [] => false,
        };
        match before {
            _ if is_definition && position == Position::Nested => {}
            _ if is_definition => {
                self.items.insert(word.to_owned(), is_public);
            }
            [.., receiver, "."] if *receiver != "." => {
                self.words.insert(format!("{receiver}.{word}"));
            }
            [.., "::"] => {}
            _ => {
                let is_capitalised = word.starts_with(char::is_uppercase);
                if is_capitalised && position == Position::MacroCall {
                    self.macro_arguments.insert(word.to_owned());
                }
                if is_capitalised
                    || matches!(rest, [_, "::" | "(", ..] | [_, "!", "(" | "[" | "{", ..])
                {
                    let tail = rest[1..].chunks(2).map_while(|pair| match pair {
                        ["::", segment] if is_identifier(segment) => Some(*segment),
                        _ => None,
                    });
                    let segments = std::iter::once(word).chain(tail);
                    self.paths.insert(segments.map(str::to_owned).collect());
                }
            }
        }
    }

    fn scan_use(&mut self, tokens: &[Token], prefix: &[String], is_public: bool) {
        for tree in tokens.split(|token| token.text == ",") {
            let Some(last) = tree.last() else { continue };
            let segments = texts(tree).into_iter().take_while(|text| *text != "as");
            let mut path = prefix.to_vec();
            path.extend(
                segments
                    .filter(|text| is_identifier(text))
                    .map(str::to_owned),
            );
            path.pop_if(|segment| segment == "self" && !prefix.is_empty());
            self.words.extend(path.iter().cloned());
            let name = match last.text.as_str() {
                "{" => {
                    self.scan_use(&last.inner, &path, is_public);
                    continue;
                }
                "self" => path[path.len() - 1].clone(),
                name => name.to_owned(),
            };
            self.imports.push(Import {
                name,
                path,
                is_public,
            });
        }
    }
}

fn tokens(stream: TokenStream) -> Vec<Token> {
    let mut list: Vec<Token> = Vec::new();
    for tree in stream {
        let (text, inner) = match tree {
            TokenTree::Group(group) => {
                let opening = match group.delimiter() {
                    Delimiter::Brace => "{",
                    Delimiter::Bracket => "[",
                    _ => "(",
                };
                (opening.to_owned(), tokens(group.stream()))
            }
            other => (other.to_string(), Vec::new()),
        };
        match list.last_mut() {
            Some(last) if text == ":" && last.text == ":" => last.text.push(':'),
            _ => list.push(Token { text, inner }),
        }
    }
    list
}

fn texts(tokens: &[Token]) -> Vec<&str> {
    tokens.iter().map(|token| token.text.as_str()).collect()
}

fn is_identifier(text: &str) -> bool {
    // Check the last character too, to exclude literals that start with a letter, such as `b"x"` and `r#"x"#`.
    matches!(text.as_bytes()[0], b'a'..=b'z' | b'A'..=b'Z' | b'_')
        && !text.ends_with(['"', '\'', '#'])
}

fn is_cfg_test(attribute: &[Token]) -> bool {
    texts(attribute) == ["cfg", "("] && texts(&attribute[1].inner) == ["test"]
}

/// The number of tokens in the item, statement, field or match arm at the start of `texts`.
fn element_length(texts: &[&str]) -> usize {
    let mut is_item = false;
    let last = texts.iter().position(|text| {
        is_item |= ITEM_KEYWORDS.contains(text) || matches!(*text, "impl" | "let");
        matches!(*text, ";" | "{") || *text == "," && !is_item
    });
    last.map_or(texts.len(), |last| last + 1)
}
