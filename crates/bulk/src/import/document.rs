//! Splits a JSON document into its values, which are side by side or in an array, without interpreting them.

/// The fields in which `kvctl -o json` lists keys with their values.
pub(super) const KVCTL_ARRAYS: [&str; 3] = ["pairs", "keys", "results"];

/// The structure that encloses the next value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Around {
    #[default]
    Nothing,
    Array,
    /// The pairs in a response of etcd: `{"header":{…},"kvs":[…],"count":2}`. The response itself
    /// follows them as a value, with an empty array.
    EtcdPairs,
    /// One of the [`KVCTL_ARRAYS`]. Its object follows in the same way.
    Output,
}

/// Splits a document, given in pieces of any size, into values.
#[derive(Debug, Default)]
pub(super) struct Document {
    around: Around,
    value: Value,
    /// The enclosing object before its array.
    response: Vec<u8>,
    /// Whether no array is taken out of its object, because the names of the fields are keys.
    pub(super) keeps_objects: bool,
}

/// The result of reading a piece.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedPiece {
    pub(super) bytes: usize,
    /// Number of newlines in these bytes.
    pub(super) lines: u64,
    /// Number of newlines before the value, if it begins in this piece.
    pub(super) lines_before: Option<u64>,
    /// Whether the value ends here.
    pub(super) is_whole: bool,
}

impl Document {
    /// Whether the document is incomplete without more text.
    pub(super) fn is_open(&self) -> bool {
        self.around != Around::Nothing
    }

    /// Whether the values are the items of a plain array.
    pub(super) fn is_array(&self) -> bool {
        self.around == Around::Array
    }

    /// Whether the values are the pairs in a response of etcd.
    pub(super) fn is_etcd(&self) -> bool {
        self.around == Around::EtcdPairs
    }

    /// Whether the values are the items of an array that `kvctl -o json` has printed.
    pub(super) fn is_output(&self) -> bool {
        self.around == Around::Output
    }

    /// Appends the next value in `piece`, or the available part of it, to `value`.
    pub(super) fn push(&mut self, piece: &[u8], value: &mut Vec<u8>) -> ParsedPiece {
        let mut taken = ParsedPiece::default();
        for byte in piece {
            // A number or a word ends before the next byte.
            let ends_word = matches!(byte, b',' | b']' | b'}' | b' ' | b'\t' | b'\r' | b'\n');
            if !value.is_empty() && self.value.is_word && ends_word {
                taken.is_whole = true;
                break;
            }
            taken.bytes += 1;
            taken.lines += u64::from(*byte == b'\n');
            if value.is_empty() && self.is_between(*byte) {
                continue;
            }
            if *byte == b'['
                && let Some(around) = self.array_after(value)
            {
                self.around = around;
                self.value = Value::default();
                self.response = std::mem::take(value);
                continue;
            }
            if *byte == b']' && value.is_empty() && matches!(self.around, Around::EtcdPairs | Around::Output)
            {
                self.around = Around::Nothing;
                self.value.depth = 1;
                *value = std::mem::take(&mut self.response);
                value.extend(b"[]");
                continue;
            }
            if value.is_empty() {
                taken.lines_before = Some(taken.lines);
            }
            value.push(*byte);
            taken.is_whole = self.value.ends_with(*byte);
            if taken.is_whole {
                break;
            }
        }
        if taken.is_whole {
            self.value = Value::default();
        }
        taken
    }

    /// Whether a byte belongs to no value.
    fn is_between(&mut self, byte: u8) -> bool {
        match (self.around, byte) {
            (Around::Nothing, b'[') => self.around = Around::Array,
            (Around::Array, b']') => self.around = Around::Nothing,
            (Around::Array | Around::EtcdPairs | Around::Output, b',') => {}
            // Joined files repeat the byte order mark.
            (Around::Nothing, 0xef | 0xbb | 0xbf) => {}
            (_, byte) => return byte.is_ascii_whitespace(),
        }
        true
    }

    /// Returns the kind of the array that begins after this part of an object, if it contains the records.
    fn array_after(&self, object: &[u8]) -> Option<Around> {
        if self.keeps_objects
            || self.around != Around::Nothing
            || self.value.depth != 1
            || self.value.in_string
        {
            return None;
        }
        let before = object.trim_ascii_end().strip_suffix(b":")?.trim_ascii_end().strip_suffix(b"\"")?;
        let name = before.rsplit(|byte| *byte == b'"').next()?;
        if name == b"kvs" {
            return Some(Around::EtcdPairs);
        }
        let is_output = KVCTL_ARRAYS.iter().any(|it| it.as_bytes() == name) && begins_output(object);
        is_output.then_some(Around::Output)
    }
}

/// Whether a text begins like the output of `kvctl -o json`.
pub(super) fn begins_output(text: &[u8]) -> bool {
    const BEGINNING: &[u8] = b"{\"v\":1,";
    text.iter().filter(|byte| !byte.is_ascii_whitespace()).take(BEGINNING.len()).eq(BEGINNING)
}

/// Finds the end of a JSON value.
#[derive(Debug, Default)]
struct Value {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// Whether the value is a number, `true`, `false` or `null`, or isn't JSON.
    is_word: bool,
}

impl Value {
    /// Processes the next byte of the value, and returns whether the value ends with it.
    fn ends_with(&mut self, byte: u8) -> bool {
        if self.in_string {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.in_string = false,
                _ => {}
            }
            return !self.in_string && self.depth == 0;
        }
        match byte {
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => self.is_word = self.depth == 0,
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &[&str]) {
        for size in [1, 2, 5, 4096] {
            let mut document = Document::default();
            let mut values = Vec::new();
            let mut value = Vec::new();
            for mut piece in text.as_bytes().chunks(size) {
                while !piece.is_empty() {
                    let taken = document.push(piece, &mut value);
                    piece = &piece[taken.bytes..];
                    if taken.is_whole {
                        values.push(String::from_utf8(std::mem::take(&mut value)).unwrap());
                    }
                }
            }
            assert_eq!(values, expected, "in pieces of {size} bytes");
            assert!(!document.is_open());
            assert!(value.is_empty());
        }
    }

    #[test]
    fn values_stand_side_by_side_in_arrays_and_in_responses_of_etcd() {
        check(" {\"a\":[\"}\"]}\n{}", &["{\"a\":[\"}\"]}", "{}"]);
        check("[ {\"a\":\"\\\"]\"},\n{\"b\":{}} , 7 ]\n", &["{\"a\":\"\\\"]\"}", "{\"b\":{}}", "7"]);
        check(
            "{\"header\":{\"kvs\":[1]},\n \"kvs\" : [{\"key\":\"YQ==\"},{}],\"more\":true,\"count\":2}\n",
            &[
                "{\"key\":\"YQ==\"}",
                "{}",
                "{\"header\":{\"kvs\":[1]},\n \"kvs\" : [],\"more\":true,\"count\":2}",
            ],
        );
        check("{\"kvs\":[]}{\"header\":{}}", &["{\"kvs\":[]}", "{\"header\":{}}"]);
    }
}
