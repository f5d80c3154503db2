//! `cjson.decode`. Like Redis' library, it accepts more than JSON: any bytes in strings, and the numbers of C.

use mlua::{Error, Lua, Value};

use super::watchdog;

pub(super) struct Parser<'a> {
    pub(super) lua: &'a Lua,
    pub(super) text: &'a [u8],
    pub(super) position: usize,
    /// Whether it accepts hexadecimal numbers, `inf`, `nan`, a plus sign and leading zeros.
    pub(super) accepts_invalid_numbers: bool,
}

impl Parser<'_> {
    /// Decodes the whole text. `depth` is the maximum nesting.
    pub(super) fn document(mut self, depth: usize) -> mlua::Result<Value> {
        let value = self.value(depth)?;
        if self.peek().is_some() { Err(self.expected("the end")) } else { Ok(value) }
    }

    fn value(&mut self, depth_left: usize) -> mlua::Result<Value> {
        watchdog::check(self.lua)?;
        match self.peek() {
            Some(b'[' | b'{') if depth_left == 0 => {
                Err(Error::runtime("Found too many nested data structures"))
            }
            Some(b'[') => self.array(depth_left - 1),
            Some(b'{') => self.object(depth_left - 1),
            Some(b'"') => self.string(),
            _ => self.word(),
        }
    }

    fn array(&mut self, depth_left: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut index = 0;
        self.elements(b']', |parser| {
            index += 1;
            table.raw_seti(index, parser.value(depth_left)?)
        })?;
        Ok(Value::Table(table))
    }

    fn object(&mut self, depth_left: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        self.elements(b'}', |parser| {
            if parser.peek() != Some(b'"') {
                return Err(parser.expected("object key string"));
            }
            let key = parser.string()?;
            if !parser.skip(b':') {
                return Err(parser.expected("colon"));
            }
            table.raw_set(key, parser.value(depth_left)?)
        })?;
        Ok(Value::Table(table))
    }

    /// Reads from an opening bracket to this closing one.
    fn elements(
        &mut self,
        end: u8,
        mut element: impl FnMut(&mut Self) -> mlua::Result<()>,
    ) -> mlua::Result<()> {
        self.position += 1;
        if self.skip(end) {
            return Ok(());
        }
        element(self)?;
        while self.skip(b',') {
            element(self)?;
        }
        if self.skip(end) { Ok(()) } else { Err(self.expected("comma or closing bracket")) }
    }

    fn string(&mut self) -> mlua::Result<Value> {
        self.position += 1;
        let mut bytes = Vec::new();
        loop {
            let rest = &self.text[self.position..];
            let length =
                memchr::memchr2(b'"', b'\\', rest).ok_or_else(|| self.expected("the end of the string"))?;
            bytes.extend_from_slice(&rest[..length]);
            self.position += length + 1;
            if rest[length] == b'"' {
                return self.lua.create_string(bytes).map(Value::String);
            }
            let escaped = self.escape().ok_or_else(|| self.expected("a valid escape code"))?;
            bytes.extend_from_slice(escaped.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> Option<char> {
        let code = *self.text.get(self.position)?;
        self.position += 1;
        if code != b'u' {
            let index = br#""\/bfnrt"#.iter().position(|known| *known == code)?;
            return Some(b"\"\\/\x08\x0c\n\r\t"[index].into());
        }
        let first = self.code_unit()?;
        if let Some(character) = char::from_u32(first.into()) {
            return Some(character);
        }
        self.text[self.position..].starts_with(br"\u").then_some(())?;
        self.position += 2;
        char::decode_utf16([first, self.code_unit()?]).next()?.ok()
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.position..self.position + 4)?;
        self.position += 4;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    }

    fn word(&mut self) -> mlua::Result<Value> {
        let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let length = self.text[self.position..].iter().take_while(is_part).count();
        let value = match str::from_utf8(&self.text[self.position..][..length]).unwrap_or_default() {
            "null" => Value::NULL,
            "true" => Value::Boolean(true),
            "false" => Value::Boolean(false),
            word => Value::Number(self.number(word).ok_or_else(|| self.expected("value"))?),
        };
        self.position += length;
        Ok(value)
    }

    fn number(&self, word: &str) -> Option<f64> {
        let digits = word.strip_prefix(['-', '+']).unwrap_or(word);
        let has_leading_zero = matches!(digits.as_bytes(), [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        let is_valid =
            !word.starts_with('+') && !has_leading_zero && digits.starts_with(|it: char| it.is_ascii_digit());
        if word.starts_with('.') || !(is_valid || self.accepts_invalid_numbers) {
            return None;
        }
        let Some(hex) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) else {
            return word.parse().ok();
        };
        let number = u64::from_str_radix(hex, 16).ok()? as f64;
        Some(if word.starts_with('-') { -number } else { number })
    }

    /// Skips whitespace, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.position +=
            self.text[self.position..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.text.get(self.position).copied()
    }

    fn skip(&mut self, wanted: u8) -> bool {
        let is_next = self.peek() == Some(wanted);
        self.position += usize::from(is_next);
        is_next
    }

    fn expected(&self, what: &str) -> Error {
        Error::runtime(format!("Expected {what} but found invalid token at character {}", self.position + 1))
    }
}
