//! Strips terminal escape sequences from workload output. A log may use colour, but must not move the cursor, set the
//! window title or write to the clipboard.

/// Streaming filter for escape sequences, including those split across chunks.
#[derive(Debug)]
pub struct EscapeFilter {
    keep_colour: bool,
    pending: Vec<u8>,
}

/// Maximum length of an escape sequence. A longer, unterminated sequence is dropped so that output continues.
const MAX_ESCAPE_BYTES: usize = 4096;

enum EscapeScan {
    /// A complete sequence: its length in bytes, and whether it only sets colours.
    Complete(usize, bool),
    /// The chunk ends in the middle of a sequence.
    Incomplete,
}

impl EscapeFilter {
    /// Creates a filter that preserves colour (SGR) sequences if `keep_colour` is set.
    pub fn new(keep_colour: bool) -> EscapeFilter {
        EscapeFilter {
            keep_colour,
            pending: Vec::new(),
        }
    }

    /// Filters the next chunk and returns the bytes that are safe to print.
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
                // Also strip C1 controls (U+0080 to U+009F): some terminals treat 0x9b as the start of a sequence.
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
                    // An invalid byte ends the sequence and is not part of it.
                    _ => return EscapeScan::Complete(index, false),
                }
            }
            EscapeScan::Incomplete
        }
        // Control strings (title, clipboard, hyperlinks) end at BEL or ESC \.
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
