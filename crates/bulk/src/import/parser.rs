//! Parses the records of a text. It refuses what would be misread, and prints a note where it has to guess.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::path::Path;

use cmdline::failure::Failure;
use cmdline::files;
use cmdline::output::quoted;

use super::csv::{Field, Rows};
use super::detect::{Beginning, detect};
use super::format::{Format, Layout, begins_json};
use super::joined::{self, KeyOrder, MARK, UTF16_MARKS};
use super::json::{self, Converter, Fields};
use super::maps::Maps;
use super::notes::{Notes, Topic};
use super::options::{Leased, ReadOptions};
use super::pieces::{Pieces, Stop};
use super::source::Text;
use super::table::{Row, Table};
use super::{consul, etcd, foreign, header, redis, windows_1252, wrong_file};
use crate::records::{LineFormat, Record, malformed};

/// The state of parsing a text.
pub(super) struct Parser {
    pub(super) pieces: Pieces,
    pub(super) notes: Notes,
    options: ReadOptions,
    format: Format,
    layout: Layout,
    rows: Rows,
    table: Table,
    dump: etcd::Dump,
    pub(super) maps: Maps,
    /// The partition and namespace of Consul's first pair.
    scope: Option<[String; 2]>,
    /// Whether the text begins like the output of `redis-cli --csv`, which quotes every string.
    may_be_redis: bool,
    /// Number of records so far.
    records: u64,
    order: KeyOrder,
    /// Whether a byte order mark precedes the current line or row, apart from rows without data.
    follows_mark: bool,
    /// The last line that `--skip` has left out, with its line feed.
    skipped: Option<Vec<u8>>,
    /// The note to print if the first record remains the only one.
    if_alone: Option<String>,
    /// The further records of the last JSON object.
    pending: VecDeque<Record>,
    /// Whether the text is one JSON object whose names could be keys.
    is_one_map: bool,
    /// Says how to import a later row that looks like a header. It is empty if no flags do only that.
    header_advice: String,
    /// The name of the file, quoted for a shell, for use in hints.
    name: String,
}

impl Parser {
    /// Examines the beginning of a text. Fails if it isn't text or contains no records.
    pub(super) async fn begin(text: Text, options: ReadOptions, path: &Path) -> Result<Parser, Failure> {
        let is_stdin = path.as_os_str() == "-";
        let name = if is_stdin { "FILE".to_owned() } else { files::shell_word(path) };
        let mut pieces = Pieces::new(text);
        let mut notes = Notes::default();
        let detected = detect(&mut pieces, &options, path, &name, &mut notes).await;
        let place = if is_stdin { "stdin".to_owned() } else { files::shown(path) };
        let Beginning { format, layout, skipped } = detected.map_err(|failure| failure.at(place))?;
        let head = if layout == Layout::Table { pieces.text.read_ahead() } else { &[] };
        let table = Table::new(head, pieces.text.is_marked(), !options.no_header);
        let header_line = notes.has(Topic::Header).then(|| pieces.position().0);
        Ok(Parser {
            may_be_redis: options.format.is_none()
                && (head.starts_with(b"\"") || head.starts_with(b"ERROR,\"")),
            rows: Rows::new(table.delimiter()),
            pieces,
            notes,
            options,
            format,
            layout,
            table,
            dump: etcd::Dump::default(),
            maps: Maps::default(),
            scope: None,
            records: 0,
            order: KeyOrder::default(),
            follows_mark: false,
            skipped: skipped
                .filter(|line| !line.trim_ascii().is_empty())
                .map(|line| [&line[..], b"\n"].concat()),
            if_alone: None,
            pending: VecDeque::new(),
            is_one_map: false,
            header_advice: header_advice(header_line),
            name,
        })
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Returns the next record, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Record>, Stop> {
        loop {
            self.note_repeated_skip().await?;
            let parsed = match self.layout {
                _ if !self.pending.is_empty() => Some(Ok(self.pending.pop_front())),
                Layout::Lines | Layout::Document => {
                    let piece = self.next_piece().await?;
                    piece.map(|piece| self.parse_piece(&piece)).transpose()?.map(Ok)
                }
                Layout::Table => self.next_row().await?.map(|row| self.parse_row(&row)),
            };
            let Some(parsed) = parsed else { return Ok(self.finish().map(|()| None)?) };
            let line = self.pieces.line();
            if let Some(record) = parsed.map_err(|failure| Stop::at(line, failure))? {
                self.note_doubts(&record, line);
                self.records += 1;
                self.order.add(&record.key);
                return Ok(Some(record));
            }
        }
    }

    /// Fails if the records so far may not be written before the end of the text is known.
    pub(super) fn check_so_far(&self) -> Result<(), Failure> {
        if self.options.allow_incomplete { Ok(()) } else { self.dump.check_values() }
    }

    fn finish(&mut self) -> Result<(), Failure> {
        if let Some(text) = self.if_alone.take().filter(|_| self.records == 1) {
            self.notes.print(Topic::FirstRecord, text);
        }
        if self.options.allow_incomplete { Ok(()) } else { self.dump.finish() }
    }

    /// `--skip` applies only to the first of several joined files.
    async fn note_repeated_skip(&mut self) -> Result<(), Stop> {
        let Some(skipped) = &self.skipped else { return Ok(()) };
        if self.pieces.continues_with(skipped).await?
            || self.pieces.continues_with(MARK).await? && self.records > 0
        {
            let line = self.pieces.position().0 + 1;
            let text =
                format!("line {line} seems to begin another file, but --skip applies only to the first");
            self.notes.print(Topic::RepeatedSkip, text);
        }
        Ok(())
    }

    /// Returns the next line or JSON value.
    async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, Stop> {
        let piece = if self.layout == Layout::Lines {
            self.pieces.next_line().await?
        } else {
            self.pieces.next_value().await?
        };
        let first = piece.as_deref().filter(|_| self.records == 0 && self.format == Format::Jsonl);
        if first.and_then(Fields::of).is_some_and(|fields| fields.is_map()) {
            self.is_one_map = self.pieces.is_at_end().await?;
        }
        Ok(piece)
    }

    /// A syntax error comes before any other reason, because it may be the cause of that.
    fn parse_piece(&mut self, piece: &[u8]) -> Result<Option<Record>, Stop> {
        let is_line = self.layout == Layout::Lines;
        let parsed = if is_line { self.parse_line(piece) } else { self.parse(piece) };
        let has_json = !matches!(self.format, Format::Tsv | Format::Redis);
        if parsed.is_err() && has_json && (!is_line || begins_json(piece.trim_ascii())) {
            self.pieces.check_syntax(piece)?;
        }
        parsed.map_err(|failure| Stop::at(self.pieces.line(), failure))
    }

    /// Parses a line, which may be the first of a joined file.
    fn parse_line(&mut self, mut line: &[u8]) -> Result<Option<Record>, Failure> {
        // Nearly all lines begin with a byte that rules out a mark.
        let could_be_export = line.first() >= MARK.first() && self.could_be_tsv_export(line);
        if joined::is_utf16(line, could_be_export) {
            return Err(joined::mixed_encodings());
        }
        self.follows_mark = line.starts_with(MARK) && !could_be_export;
        if self.follows_mark {
            while let Some(rest) = line.strip_prefix(MARK) {
                line = rest;
            }
            let text = format!("line {}: dropped the byte order mark of a joined file", self.pieces.line());
            self.notes.print(Topic::DroppedMark, text);
        } else if line.starts_with(MARK) {
            let text = format!(
                "line {}: the key begins with a byte order mark, which stays because the text looks like an export; if \
                files were joined, import each by itself",
                self.pieces.line()
            );
            self.notes.print(Topic::KeptMark, text);
        }
        self.parse(line)
    }

    /// Whether `export --format tsv` could have written the text up to this line.
    fn could_be_tsv_export(&self, line: &[u8]) -> bool {
        let is_plain = self.format == Format::Tsv && !self.pieces.text.is_marked() && !self.has_header();
        let Ok(Some(Record { key, value, .. })) = LineFormat::Tsv.read(line) else { return false };
        is_plain && !line.ends_with(b"\r") && self.order.allows(&key) && !header::names_columns(&key, &value)
    }

    /// Parses a line or a JSON value. Returns `None` if it has no record.
    fn parse(&mut self, piece: &[u8]) -> Result<Option<Record>, Failure> {
        if self.format != Format::Tsv && piece.trim_ascii().is_empty() {
            return Ok(None);
        }
        let piece =
            &*if self.options.windows_1252 { windows_1252::to_utf8(piece) } else { Cow::Borrowed(piece) };
        if self.records == 0 && self.options.format.is_none() {
            self.detect_dump(piece);
        }
        match self.format {
            Format::Jsonl => LineFormat::Jsonl.read(piece).or_else(|why| self.parse_other_json(piece, &why)),
            Format::Pairs => {
                let fields = Fields::of(piece);
                self.maps.check(fields.as_ref(), &self.pieces, &mut self.notes)?;
                self.pending = self.converter().pairs(piece, fields)?.into();
                Ok(None)
            }
            Format::Tsv => self.parse_tsv(piece),
            Format::Csv => unreachable!("a table is read in rows"),
            Format::Etcd => self.parse_etcd(piece),
            Format::Consul => self.parse_consul(piece),
            Format::Redis => self.parse_redis(piece).map(Some),
        }
    }

    /// Parses JSON that isn't a record of an export, for the reason `why`.
    fn parse_other_json(&mut self, piece: &[u8], why: &str) -> Result<Option<Record>, Failure> {
        let in_output = self.pieces.document.is_output();
        let is_first = self.records == 0;
        if self.is_one_map || is_first && json::as_pair(piece).is_some() {
            return Err(malformed("not a record such as {\"key\":…,\"value\":…}")
                .hint("--format pairs reads an object whose names are the keys, or [KEY, VALUE]"));
        }
        if let Some(fields) = Fields::of(piece) {
            if let Some(items) = fields.output_items() {
                self.pending = self.converter().output_records(&items)?.into();
                return Ok(None);
            }
            return self.converter().record(&fields, in_output);
        }
        if foreign::is_comment(piece) {
            return Err(malformed("a comment, which JSON doesn't allow"));
        }
        // Another format would misread the earlier records.
        let hint =
            foreign::table_hint(piece, &self.name).filter(|_| is_first && self.layout == Layout::Lines);
        Err(hint.into_iter().fold(malformed(why), Failure::hint))
    }

    fn converter(&mut self) -> Converter<'_> {
        Converter { options: &self.options, notes: &mut self.notes, line: self.pieces.line() }
    }

    /// Recognizes the dump of another store by its first JSON value.
    fn detect_dump(&mut self, json: &[u8]) {
        if self.format == Format::Jsonl {
            if self.pieces.document.is_etcd() || etcd::read(json).is_ok() {
                self.format = Format::Etcd;
            } else if consul::read(json).is_ok_and(|pair| pair.flags.is_some()) {
                self.format = Format::Consul;
            }
        }
        match self.format {
            Format::Etcd => {
                self.notes.print(Topic::Format, "an etcd dump: decoding keys and values from base64")
            }
            Format::Consul => self.notes.print(Topic::Format, "a Consul dump: decoding values from base64"),
            Format::Jsonl | Format::Pairs | Format::Tsv | Format::Csv | Format::Redis => {}
        }
    }

    fn parse_etcd(&mut self, json: &[u8]) -> Result<Option<Record>, Failure> {
        match etcd::read(json).map_err(malformed)? {
            etcd::Item::Pair { record, is_leased } => {
                self.dump.on_pair(&record);
                if is_leased { self.leased(record, "an etcd lease") } else { Ok(Some(record)) }
            }
            etcd::Item::End(_) if self.options.allow_incomplete => Ok(None),
            etcd::Item::End(response) => self.dump.on_end(&response).map(|()| None),
        }
    }

    fn parse_consul(&mut self, json: &[u8]) -> Result<Option<Record>, Failure> {
        let consul::Pair { record, flags, is_leased, scope } = consul::read(json).map_err(malformed)?;
        if *self.scope.get_or_insert_with(|| scope.clone()) != scope {
            return Err(malformed("keys of several namespaces or partitions would overwrite each other")
                .hint("export and import one namespace at a time"));
        }
        if flags.is_some_and(|flags| flags != 0) {
            let text = format!("Consul's flags aren't imported, such as those of {}", quoted(&record.key));
            self.notes.print(Topic::Flags, text);
        }
        if is_leased { self.leased(record, "a Consul session") } else { Ok(Some(record)) }
    }

    /// Decides about a key that `owner` would have removed. Dumps don't say when.
    fn leased(&mut self, record: Record, owner: &str) -> Result<Option<Record>, Failure> {
        let key = quoted(&record.key);
        let Some(action) = self.options.leased else {
            return Err(malformed(format!("{key} belongs to {owner}, and would never expire here"))
                .hint("--leased skip leaves such keys out, --leased keep makes them permanent"));
        };
        let fate = if action == Leased::Keep { "become permanent" } else { "are left out" };
        self.notes.print(Topic::Lease, format!("keys with {owner} {fate}, such as {key}"));
        Ok((action == Leased::Keep).then_some(record))
    }

    fn parse_redis(&mut self, line: &[u8]) -> Result<Record, Failure> {
        let record =
            redis::read(line).map_err(|why| malformed(why).hint(redis::hint_for(line, &self.name)))?;
        if self.records == 0 && !redis::is_set(line.trim_ascii()) {
            self.if_alone = Some(format!(
                "the only record is {}; if it came from MGET, which prints no keys, it is wrong",
                described(&record)
            ));
        }
        Ok(record)
    }

    fn parse_tsv(&mut self, line: &[u8]) -> Result<Option<Record>, Failure> {
        let Some(record) = LineFormat::Tsv.read(line).map_err(|why| self.malformed_tsv(&why, line))? else {
            return Ok(None);
        };
        // Spreadsheets write blank rows like this. In an export, the empty key comes first.
        if record.key.is_empty() && record.value.is_empty() && (self.records > 0 || self.has_header()) {
            self.notes.print(Topic::BlankRow, format!("line {}: skipped a blank row", self.pieces.line()));
            return Ok(None);
        }
        let may_be_header = !self.options.no_header && (self.follows_mark || self.has_header());
        if may_be_header && header::names_columns(&record.key, &record.value) {
            if !header::is_named(&record.key, "key") {
                return Err(header::value_first());
            }
            self.note_repeated_header();
            return Ok(None);
        }
        if self.options.format.is_some() {
            return Ok(Some(record));
        }
        let is_quoted = |field: &[u8]| matches!(field, [b'"', .., b'"']);
        let has_doubled_quotes = |field: &[u8]| matches!(field, [b'"', inner @ .., b'"'] if inner.windows(2).any(|two| two == b"\"\""));
        let fields = [&record.key[..], &record.value];
        if self.records == 0 && is_quoted(&record.key) || fields.into_iter().any(has_doubled_quotes) {
            return Err(
                malformed("a field in quotes").hint("--format csv removes them, --format tsv keeps them")
            );
        }
        if self.pieces.may_be_cut() && wrong_file::is_odd(line) {
            return Err(malformed("bytes that aren't text, and no line break; is the file cut off?")
                .hint("--format tsv reads any bytes"));
        }
        let number = self.pieces.line();
        let is_legacy =
            |field: &[u8]| std::str::from_utf8(field).is_err() && !field.iter().any(u8::is_ascii_control);
        if fields.into_iter().any(is_legacy) {
            let text = format!(
                "line {number}: bytes that aren't UTF-8 are imported as they are; --windows-1252 converts text from Windows"
            );
            self.notes.print(Topic::Encoding, text);
        }
        let is_path =
            |field: &[u8]| matches!(field, [b'A'..=b'Z' | b'a'..=b'z', b':', b'\t' | b'\n' | b'\r', ..]);
        // Spreadsheets write no escapes.
        if fields.into_iter().any(is_path) || line.ends_with(b"\r") && line.contains(&b'\\') {
            let text = format!("line {number}: \\t, \\n and \\r are escapes; --format csv keeps backslashes");
            self.notes.print(Topic::Escapes, text);
        }
        Ok(Some(record))
    }

    async fn next_row(&mut self) -> Result<Option<Vec<Field>>, Stop> {
        // `export` puts a key that begins with a mark in quotes, and writes only UTF-8.
        while self.pieces.skip(MARK).await? {
            self.follows_mark = true;
        }
        for mark in UTF16_MARKS {
            if self.pieces.continues_with(mark).await? {
                return Err(Stop::at(self.pieces.position().0 + 1, joined::mixed_encodings()));
            }
        }
        let row = self.pieces.next_row(&mut self.rows).await;
        let mut row = row.map_err(|stop| Stop { failure: self.with_redis_hint(stop.failure), ..stop })?;
        if self.options.windows_1252 {
            for field in row.iter_mut().flatten() {
                field.bytes = windows_1252::to_utf8(&field.bytes).into_owned();
            }
        }
        Ok(row)
    }

    fn parse_row(&mut self, fields: &[Field]) -> Result<Option<Record>, Failure> {
        let could_be_export = self.pieces.text.is_marked() && self.order.allows(&fields[0].bytes);
        let may_begin_file = self.follows_mark || self.table.has_header() && !could_be_export;
        // A wrong guess would swap the key and the value of all later records.
        if may_begin_file && !self.follows_mark && self.table.would_move_columns(fields) {
            return Err(joined::record_or_header(&self.header_advice));
        }
        let had_header = self.table.has_header();
        let row = self.table.read(fields, may_begin_file);
        let row = row.map_err(|why| self.with_skip_hint(&why, fields.len(), self.table.delimiter()))?;
        if self.records == 0 && !had_header && self.table.has_header() {
            let line = Some(self.pieces.line());
            self.header_advice =
                if self.table.has_plain_header() { header_advice(line) } else { String::new() };
        }
        self.follows_mark &= matches!(row, Row::Blank);
        let record = match row {
            Row::Record(record) => record,
            Row::Blank => return Ok(None),
            Row::RepeatedHeader => {
                self.note_repeated_header();
                return Ok(None);
            }
            Row::Skipped(why) => {
                let line = self.pieces.line();
                self.notes.print(Topic::Line(line), format!("line {line}: {why}"));
                return Ok(None);
            }
        };
        let is_special = |field: &Field| {
            field.bytes.contains(&b'\\') || !field.is_quoted && matches!(&field.bytes[..], b"NULL" | b"ERROR")
        };
        if self.may_be_redis && !self.table.has_header() && fields.iter().any(is_special) {
            let why =
                "a backslash, NULL or ERROR, which has a special meaning in the output of `redis-cli --csv`";
            return Err(self.with_redis_hint(malformed(why)));
        }
        Ok(Some(record))
    }

    fn note_repeated_header(&mut self) {
        let text =
            format!("line {}: skipped the header of a joined file{}", self.pieces.line(), self.header_advice);
        self.notes.print(Topic::RepeatedHeader, text);
    }

    fn with_redis_hint(&self, failure: Failure) -> Failure {
        if !self.may_be_redis || self.table.has_header() {
            return failure;
        }
        failure.hint("--format redis reads escapes as redis-cli writes them, --format csv reads plain CSV")
    }

    fn malformed_tsv(&self, why: &str, line: &[u8]) -> Failure {
        if self.records == 0 && header::has_both_names(line) {
            return malformed(why).hint("--format csv finds the columns by their names");
        }
        self.with_skip_hint(why, line.split(|byte| *byte == b'\t').count(), b'\t')
    }

    /// Suggests skipping a line with this number of fields, if it can't be a record and a table follows.
    fn with_skip_hint(&self, why: &str, fields: usize, delimiter: u8) -> Failure {
        let may_be_title = fields == 1 && self.pieces.text.read_ahead().contains(&delimiter);
        if self.records > 0 || self.has_header() || !may_be_title {
            return malformed(why);
        }
        malformed(why).hint(format!("if this line is a title, --skip {} skips it", self.pieces.line()))
    }

    /// Prints what may be wrong about a record of a format that has no structure to prove it right.
    fn note_doubts(&mut self, record: &Record, line: u64) {
        let is_table = matches!(self.format, Format::Tsv | Format::Csv);
        if (is_table || self.format == Format::Redis) && self.pieces.may_be_cut() {
            let key = quoted(&record.key);
            let text = format!("line {line} has no line break; if the file was cut off, {key} is incomplete");
            self.notes.print(Topic::LastLine, text);
        }
        if is_table && record.key.is_empty() {
            self.notes.print(Topic::EmptyKey, format!("line {line}: the key is empty"));
        }
        if !is_table || self.options.no_header {
            return;
        }
        let names_columns = header::names_columns(&record.key, &record.value);
        let is_unnamed = || self.format == Format::Csv || header::is_doubtful(&record.key, &record.value);
        let is_at_top = self.records == 0 && self.options.skip == 0 && !self.has_header();
        if is_at_top && is_unnamed() || self.records == 0 && names_columns && !self.has_header() {
            let record = described(record);
            // A field in quotes may span several lines.
            let last = self.pieces.position().0.max(line);
            let text = format!("the first record is {record}; if it is a header or title, use --skip {last}");
            self.notes.print(Topic::FirstRecord, text);
        } else if names_columns {
            let text = format!("line {line} looks like a header, but is imported as {}", described(record));
            self.notes.print(Topic::LateHeader, text);
        }
    }

    fn has_header(&self) -> bool {
        self.table.has_header() || self.notes.has(Topic::Header)
    }
}

/// Says how to import the rows that look like headers, apart from the real header in this line.
fn header_advice(header_line: Option<u64>) -> String {
    let skip = header_line.map(|line| format!("--skip {line} ")).unwrap_or_default();
    format!("; if it is a record, use {skip}--no-header")
}

fn described(record: &Record) -> String {
    format!("{} = {}", quoted(&record.key), quoted(&record.value))
}
