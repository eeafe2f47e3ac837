//! Takes terminal escapes out of what a workload wrote: a log may colour itself on a terminal, but it
//! may not move the cursor, rename the window, or write to the clipboard.

/// Strips escapes from a stream in chunks; an escape cut in two by a chunk's end is still one.
#[derive(Debug)]
pub struct EscapeFilter {
    keep_colour: bool,
    pending: Vec<u8>,
}

/// An escape longer than this is no escape but binary noise; it is dropped so that the stream goes on.
const MAX_ESCAPE_BYTES: usize = 4096;

enum EscapeScan {
    /// An escape of so many bytes, and whether it only sets colours.
    Complete(usize, bool),
    /// The chunk ends within an escape.
    Incomplete,
}

impl EscapeFilter {
    /// Keeps colours (SGR) when asked to.
    pub fn new(keep_colour: bool) -> EscapeFilter {
        EscapeFilter {
            keep_colour,
            pending: Vec::new(),
        }
    }

    /// What of the next chunk may be shown.
    pub fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut input = std::mem::take(&mut self.pending);
        input.extend_from_slice(chunk);
        let mut output = Vec::with_capacity(input.len());
        let mut at = 0;
        while at < input.len() {
            match input[at] {
                0x1b => match scan_escape(&input[at..]) {
                    EscapeScan::Complete(length, colour) => {
                        if colour && self.keep_colour {
                            output.extend_from_slice(&input[at..at + length]);
                        }
                        at += length;
                    }
                    EscapeScan::Incomplete if input.len() - at > MAX_ESCAPE_BYTES => {
                        at = input.len()
                    }
                    EscapeScan::Incomplete => {
                        self.pending = input[at..].to_vec();
                        return output;
                    }
                },
                // U+0080 to U+009F in UTF-8 are controls too: 0x9b alone opens an escape on some terminals.
                0xc2 if input.len() - at == 1 => {
                    self.pending = input[at..].to_vec();
                    return output;
                }
                0xc2 if (0x80..=0x9f).contains(&input[at + 1]) => at += 2,
                byte => {
                    if !byte.is_ascii_control() || matches!(byte, b'\n' | b'\t' | b'\r') {
                        output.push(byte);
                    }
                    at += 1;
                }
            }
        }
        output
    }
}

fn scan_escape(input: &[u8]) -> EscapeScan {
    match input.get(1) {
        None => EscapeScan::Incomplete,
        Some(b'[') => {
            for (index, byte) in input.iter().enumerate().skip(2) {
                match byte {
                    0x20..=0x3f => {}
                    0x40..=0x7e => {
                        let is_numeric = input[2..index]
                            .iter()
                            .all(|b| b.is_ascii_digit() || matches!(b, b';' | b':'));
                        return EscapeScan::Complete(index + 1, *byte == b'm' && is_numeric);
                    }
                    // Not of the grammar: the escape ends before this byte.
                    _ => return EscapeScan::Complete(index, false),
                }
            }
            EscapeScan::Incomplete
        }
        // Strings for the terminal: title, clipboard, hyperlinks. They end at BEL or ESC \.
        Some(b']' | b'P' | b'X' | b'^' | b'_') => {
            for index in 2..input.len() {
                match (input[index], input.get(index + 1)) {
                    (0x07, _) => return EscapeScan::Complete(index + 1, false),
                    (0x1b, Some(b'\\')) => return EscapeScan::Complete(index + 2, false),
                    (0x1b, Some(_)) => return EscapeScan::Complete(index, false),
                    _ => {}
                }
            }
            EscapeScan::Incomplete
        }
        Some(0x20..=0x2f) => match input
            .iter()
            .skip(1)
            .position(|byte| !(0x20..=0x2f).contains(byte))
        {
            Some(after) => EscapeScan::Complete(after + 2, false),
            None => EscapeScan::Incomplete,
        },
        Some(_) => EscapeScan::Complete(2, false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strip(keep: bool, text: &str) -> String {
        String::from_utf8(EscapeFilter::new(keep).push(text.as_bytes())).unwrap()
    }

    #[test]
    fn keeps_colours_only_when_enabled() {
        assert_eq!(strip(true, "\x1b[1;31mred\x1b[0m"), "\x1b[1;31mred\x1b[0m");
        assert_eq!(strip(false, "\x1b[1;31mred\x1b[0m"), "red");
    }

    #[test]
    fn strips_cursor_and_clipboard_sequences() {
        let input = "a\x1b[2J\x1b[H\x1b]52;c;ZXZpbA==\x07b\x1b]0;title\x1b\\c\x1bcd\x1b(Be\x1bP1$r\x1b\\f\u{9b}31mg\x08\x07h\x1b[>4;1mi";
        assert_eq!(strip(true, input), "abcdef31mghi");
    }

    #[test]
    fn strips_sequence_split_at_any_byte() {
        let input = "x\x1b[31my\x1b]0;t\x07zé\u{9b}\x1b(B.";
        let expected = strip(false, input);
        for cut in 0..input.len() {
            let mut stripper = EscapeFilter::new(false);
            let mut output = stripper.push(&input.as_bytes()[..cut]);
            output.extend(stripper.push(&input.as_bytes()[cut..]));
            assert_eq!(String::from_utf8(output).unwrap(), expected, "cut at {cut}");
        }
    }

    #[test]
    fn unterminated_sequence_does_not_block_output() {
        let mut stripper = EscapeFilter::new(false);
        stripper.push(b"\x1b]0;");
        stripper.push(&[b'a'; MAX_ESCAPE_BYTES + 1]);
        assert_eq!(stripper.push(b"still here"), b"still here");
    }
}
