//! Parses the text of a transaction: blocks of compares and operations, one per line, with the same names as
//! the commands on single keys.

use client::{Condition, KeyExpiry, NumberCompare, Relation, Transaction, Txn, TxnOp};
use connections::context::Context;
use kvstore::txn::Compare;

use super::doubts::Doubts;
use crate::commands::expiry;
use crate::commands::values::Value;
use crate::failure::Failure;
use crate::output::quoted;
use crate::shell::words::{Line, Word};

/// The explanation in `kvctl txn --help`.
pub(crate) const HELP: &str = "\
A transaction has up to three blocks. If all comparisons hold, or there are
none, the operations under `then` run; otherwise those under `else` run. They
run in order, as one atomic step. Without headings, comparisons belong to
`compare` and operations to `then`.

  compare:                     then: and else:
    value K = V                  get K               copy FROM TO
    version K = N                put K V             swap A B
    present K                    append K V          incr K [N]
    absent K                     del K...            cas K OLD NEW
    deadline K = D                                   cas --absent K NEW
    lock K = TOKEN

  `lock K = TOKEN` requires that the lock K still has this token. If it is lost,
  no block runs, and kvctl fails with LOCK_LOST and exit code 1. In a command of
  `kvctl lock K` or `kvctl elect K`, `version K = $SYNOD_TOKEN` means the same.

  `--ttl TIME` after put or cas, `expire K TIME` and `persist K` change when a
  key expires, at the end of their block. `put K V --keep-ttl` keeps the key's
  deadline. `kvctl ttl --deadline K` prints D, which is `none` for a key that
  doesn't expire, and can only be compared with =.

  Instead of =, you can write !=, < or >. An absent key has version 0 and no
  value, so only != holds for its value. `copy` reads the state before the
  transaction; all other operations see the effects of earlier ones. If an
  operation fails (a cas that finds a different value, an incr of a value that
  isn't a number), nothing is changed.

  `value K > 30` compares numbers, as do < >= <= with a whole number: 100 is
  greater than 30. As for incr, an absent key counts as 0; if the value isn't a
  whole number, the compare doesn't hold. In quotes, `value K > \"30\"`, and
  with any other text, < and > compare byte by byte, so that \"9\" is greater
  than \"30\". A fraction needs quotes. = and != always compare bytes.

Lines are split into words as in `kvctl shell`: quotes, \\ and # work, ; ends a
line. Put JSON and paths in single quotes: put K '{\"a\":1}'. V may be @FILE. On
a terminal, kvctl prompts for each block; an empty line ends it. In a file, only
a heading begins a block.

If a comparison fails, the exit code is 4, or 0 if there is an `else` block.

Example, as a file buy.txn, and on one line without the `else` block:
  compare:
    value seat/12a = free
  then:
    put seat/12a ann
    incr sold
  else:
    get seat/12a

  kvctl txn buy.txn
  kvctl txn -c 'value seat/12a = free; then: put seat/12a ann; incr sold'";

/// A block of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Block {
    Compare,
    Then,
    Else,
}

impl Block {
    /// All blocks, in the order of their prompts.
    pub(crate) const ALL: [Block; 3] = [Block::Compare, Block::Then, Block::Else];

    pub(crate) fn word(self) -> &'static str {
        match self {
            Block::Compare => "compare",
            Block::Then => "then",
            Block::Else => "else",
        }
    }

    /// Returns the block that a word such as `then:` begins.
    fn begun_by(word: &str) -> Option<Block> {
        Block::ALL.into_iter().find(|block| word.strip_suffix(':') == Some(block.word()))
    }
}

/// A transaction, as far as it is parsed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Script {
    pub(crate) txn: Txn,
    /// The compares of numbers.
    pub(crate) numbers: Vec<NumberCompare>,
    /// The compares of deadlines.
    pub(crate) deadlines: Vec<KeyExpiry>,
    /// The expiry times of keys.
    pub(crate) expiries: Vec<KeyExpiry>,
    /// Whether there is an `else:` block, even an empty one.
    pub(crate) has_else: bool,
    /// The block of the next line; `None` before the first block.
    block: Option<Block>,
    /// Number of lines so far.
    lines: u64,
    doubts: Doubts,
    /// The warnings that aren't printed yet.
    pub(crate) warnings: Vec<String>,
}

impl Script {
    /// Parses a whole text.
    pub(crate) async fn parse(text: &str, context: &Context) -> Result<Script, Failure> {
        let mut script = Script::default();
        for (number, line) in (1..).zip(text.lines()) {
            script.add_line(line, context).await.map_err(|failure| failure.at(format!("line {number}")))?;
        }
        script.doubts.on_end()?;
        Ok(script)
    }

    /// Begins a block.
    pub(crate) fn begin(&mut self, block: Block) {
        self.block = Some(block);
        self.doubts.on_heading();
        self.has_else |= block == Block::Else;
    }

    /// Parses a line. If it contains an error, nothing of it is added.
    pub(crate) async fn line(&mut self, line: &str, context: &Context) -> Result<(), Failure> {
        let mut next = self.clone();
        next.add_line(line, context).await?;
        *self = next;
        Ok(())
    }

    /// Parses a line up to its first error.
    async fn add_line(&mut self, line: &str, context: &Context) -> Result<(), Failure> {
        self.lines += 1;
        if line.trim().is_empty() {
            self.doubts.on_blank_line();
        }
        let Line { commands, mut doubts } = Line::parse(line)?;
        for command in &commands {
            let mut words = &command[..];
            if let Some(block) = Block::begun_by(&words[0].text) {
                self.begin(block);
                words = &words[1..];
            }
            if !words.is_empty() {
                // A value that was taken for a comment may have caused the error.
                let comment = doubts.last().filter(|_| line.contains(" #"));
                let explain = |failure: Failure| comment.into_iter().fold(failure, Failure::hint);
                self.part(words, context).await.map_err(explain)?;
            }
        }
        doubts.append(&mut self.doubts.warnings);
        self.warnings.extend(doubts.iter().map(|doubt| format!("line {}: {doubt}", self.lines)));
        Ok(())
    }

    /// Parses a compare or an operation.
    async fn part(&mut self, typed: &[Word], context: &Context) -> Result<(), Failure> {
        let is_quoted = typed.last().is_some_and(|word| word.is_quoted);
        let words: &[&str] = &typed.iter().map(|word| word.text.as_str()).collect::<Vec<_>>();
        let is_compare = matches!(words[0], "value" | "version" | "present" | "absent" | "deadline" | "lock");
        if is_compare {
            self.doubts.on_compare(typed)?;
        } else {
            self.doubts.on_operation(typed, self.lines)?;
        }
        match (self.block, is_compare) {
            // Before the first block, the first word determines the block.
            (None | Some(Block::Compare), true) if words[0] == "deadline" => {
                self.deadlines.push(deadline_compare(words)?)
            }
            (None | Some(Block::Compare), true) if let Some(guard) = guard(words)? => {
                self.txn.compares.extend(guard.into_txn().compares)
            }
            (None | Some(Block::Compare), true) => match number_compare(words, is_quoted)? {
                Some(compare) => self.numbers.push(compare),
                None => self.txn.compares.push(compare(words, context).await?),
            },
            (None | Some(Block::Then), false) => {
                let (words, expiry) = split_expiry(words)?;
                self.txn.then.extend(operations(words, context).await?);
                self.expiries.extend(expiry);
            }
            (Some(Block::Else), false) => {
                let (words, expiry) = split_expiry(words)?;
                self.txn.otherwise.extend(operations(words, context).await?);
                self.expiries.extend(expiry.map(KeyExpiry::otherwise));
            }
            (Some(_), true) => {
                return Err(Failure::usage(format!("{} is a comparison", words[0]))
                    .hint("move it to the `compare:` block"));
            }
            (Some(Block::Compare), false) => {
                let message = format!("{} isn't a comparison", quoted(words[0].as_bytes()));
                return Err(Failure::usage(message).hint(
                    "comparisons are value, version, deadline, present, absent and lock; operations go under `then:`",
                ));
            }
        }
        Ok(())
    }
}

fn bytes(word: &str) -> Vec<u8> {
    word.as_bytes().to_vec()
}

/// Whether no word of a text names a file or stdin.
pub(super) fn is_inline(text: &str) -> bool {
    let is_value = |word: &Word| Value::from(std::ffi::OsString::from(&word.text)).is_inline();
    text.lines().all(|line| Line::parse(line).is_ok_and(|line| line.commands.iter().flatten().all(is_value)))
}

async fn value(word: &str, context: &Context) -> Result<Vec<u8>, Failure> {
    match Value::from(std::ffi::OsString::from(word)) {
        Value::Stdin => {
            Err(Failure::usage("a value in a transaction can't come from stdin").hint("use @FILE instead"))
        }
        value => value.read(context).await,
    }
}

fn number<N: std::str::FromStr>(word: &str) -> Result<N, Failure> {
    word.parse().map_err(|_| Failure::usage(format!("{} isn't a valid number here", quoted(word.as_bytes()))))
}

fn relation(word: &str) -> Result<Relation, Failure> {
    match word {
        "=" => Ok(Relation::Equal),
        "!=" => Ok(Relation::NotEqual),
        "<" => Ok(Relation::Less),
        ">" => Ok(Relation::Greater),
        _ => Err(Failure::usage(format!("{} isn't = != < or >", quoted(word.as_bytes())))),
    }
}

/// Parses a compare that orders numbers, which needs an unquoted whole number. Returns `None` for other
/// compares.
fn number_compare(words: &[&str], is_quoted: bool) -> Result<Option<NumberCompare>, Failure> {
    let ["value", key, sign @ ("<" | ">" | "<=" | ">="), given] = words else { return Ok(None) };
    let digits = given.strip_prefix(['-', '+']).unwrap_or(given);
    let is_number = !is_quoted && !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return match sign.len() {
            1 => Ok(None),
            _ => Err(Failure::usage(format!("{sign} compares whole numbers only"))
                .hint("to compare text, use < or >")),
        };
    }
    let given: i64 = number(given)?;
    let (relation, number) = match *sign {
        "<" => (Relation::Less, Some(given)),
        ">" => (Relation::Greater, Some(given)),
        "<=" => (Relation::Less, given.checked_add(1)),
        _ => (Relation::Greater, given.checked_sub(1)),
    };
    let number = number.ok_or_else(|| Failure::usage(format!("{sign} {given} is true for every number")))?;
    Ok(Some(NumberCompare::new(key, relation, number)))
}

async fn compare(words: &[&str], context: &Context) -> Result<Compare<Condition>, Failure> {
    let (key, condition) = match words {
        ["present", key] => (key, Condition::Present(true)),
        ["absent", key] => (key, Condition::Present(false)),
        ["value", key, sign, given] => (key, Condition::Value(relation(sign)?, value(given, context).await?)),
        ["version", key, sign, given] => (key, Condition::Version(relation(sign)?, number(given)?)),
        _ => return Err(misused(words)),
    };
    Ok(Compare { key: bytes(key), condition })
}

/// Parses the comparison of a lock with its token. Returns `None` for other compares.
fn guard(words: &[&str]) -> Result<Option<Transaction>, Failure> {
    let [verb @ ("lock" | "version"), key, "=", given] = words else { return Ok(None) };
    let is_set_to =
        |variable: &str, text: &str| std::env::var_os(variable).is_some_and(|value| value == text);
    // A holder that compares the version of its own lock must not reach `else` by losing the lock.
    let is_own_lock = is_set_to("SYNOD_LOCK", key) && is_set_to("SYNOD_TOKEN", given);
    if *verb == "version" && !is_own_lock {
        return Ok(None);
    }
    Ok(Some(Transaction::new().guarded_by(key, number(given)?)))
}

fn deadline_compare(words: &[&str]) -> Result<KeyExpiry, Failure> {
    match words {
        [_, key, "=", "none"] => Ok(KeyExpiry::when_deadline(key, None)),
        [_, key, "=", given] => Ok(KeyExpiry::when_deadline(key, Some(number::<u64>(given)?.into()))),
        _ => Err(misused(words)),
    }
}

/// Splits an operation into one that doesn't change when its key expires, which may be empty, and the change.
fn split_expiry<'a, 'b>(words: &'a [&'b str]) -> Result<(&'a [&'b str], Option<KeyExpiry>), Failure> {
    let after = |key: &str, time: &str| match expiry::ttl(time) {
        Ok(ttl) => Ok(Some(KeyExpiry::new(key, Some(ttl)))),
        Err(why) => Err(Failure::usage(why)),
    };
    match words {
        [put @ .., "--ttl", time] if put.first() == Some(&"put") && put.len() == 3 => {
            Ok((put, after(put[1], time)?))
        }
        [cas @ .., "--ttl", time] if cas.first() == Some(&"cas") && cas.len() == 4 => {
            Ok((cas, after(if cas[1] == "--absent" { cas[2] } else { cas[1] }, time)?))
        }
        ["put", key, _, "--keep-ttl"] => Ok((&words[..3], Some(KeyExpiry::keep(key)))),
        ["expire", key, time] => Ok((&[], after(key, time)?)),
        ["persist", key] => Ok((&[], Some(KeyExpiry::new(key, None)))),
        _ => Ok((words, None)),
    }
}

async fn operations(words: &[&str], context: &Context) -> Result<Vec<TxnOp>, Failure> {
    let none = Transaction::new();
    let done = match words {
        [] => none,
        ["get", key] => none.get(key),
        ["put", key, given] => none.put(key, value(given, context).await?),
        ["append", key, given] => none.append(key, value(given, context).await?),
        ["del", keys @ ..] if !keys.is_empty() => keys.iter().fold(none, Transaction::delete),
        ["incr", key] => none.incr(key, 1),
        ["incr", key, by] => none.incr(key, number(by)?),
        ["cas", "--absent", key, new] => none.cas(key, None, value(new, context).await?),
        ["cas", key, old, new] => {
            none.cas(key, Some(&value(old, context).await?), value(new, context).await?)
        }
        ["copy", from, to] => none.copy(to, from),
        ["swap", a, b] => none.copy(b, a).copy(a, b),
        _ => return Err(misused(words)),
    };
    Ok(done.into_txn().then)
}

/// Returns the error for a malformed line. The hint shows the correct usage if the first word is known.
fn misused(words: &[&str]) -> Failure {
    let word = words[0];
    let usage = match word {
        "value" => "value K = V",
        "version" => "version K = N",
        "deadline" => "deadline K = D, or deadline K = none",
        "lock" => "lock K = TOKEN",
        "present" => "present K",
        "absent" => "absent K",
        "get" => "get K",
        "put" => "put K V [--ttl TIME | --keep-ttl]",
        "expire" => "expire K TIME",
        "persist" => "persist K",
        "append" => "append K V",
        "del" => "del K...",
        "incr" => "incr K [N]",
        "cas" => "cas K OLD NEW, or cas --absent K NEW",
        "copy" => "copy FROM TO",
        "swap" => "swap A B",
        _ => {
            let message = format!("{} isn't an operation of a transaction", quoted(word.as_bytes()));
            return Failure::usage(message)
                .hint("get, put, append, del, incr, cas, copy, swap, expire, persist");
        }
    };
    let is_placeholder = |name: &&str| !name.starts_with("[-");
    let expected =
        usage.split(',').take(1).flat_map(str::split_whitespace).take_while(is_placeholder).count();
    if words.iter().take_while(|word| !word.starts_with("--")).count() > expected {
        let hint = format!(
            "put a key or value that contains spaces in quotes, as in 'two words'; the form is {usage}"
        );
        return Failure::usage(format!("too many arguments for {word}")).hint(hint);
    }
    Failure::usage(format!("wrong arguments for {word}")).hint(usage)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use connections::context::Connected;

    use super::*;
    use crate::failure::Exit;
    use crate::settings::{Flags, Settings};

    fn context() -> Context {
        let settings = Settings::load(&Flags::default(), None).unwrap();
        Context::new(settings, Connected::default(), None, false)
    }

    async fn parse(text: &str) -> Result<Script, Failure> {
        Script::parse(text, &context()).await
    }

    #[tokio::test]
    async fn blocks_compares_and_operations() {
        let text = "# a comment\ncompare:\n  value 'a b' != \"\"; version k > 7\n present p\nabsent q\n\
            then: put k v\nincr n -3\ndel x y\nelse:\n cas --absent k new\n cas k old new\ncopy from to\n";
        let script = parse(text).await.unwrap();
        let expected = Transaction::new()
            .when("a b", Condition::Value(Relation::NotEqual, Vec::new()))
            .when("k", Condition::Version(Relation::Greater, 7))
            .when_present("p")
            .when_absent("q")
            .put("k", "v")
            .incr("n", -3)
            .delete("x")
            .delete("y")
            .otherwise()
            .cas("k", None, "new")
            .cas("k", Some(b"old"), "new")
            .copy("to", "from");
        assert_eq!(script.txn, expected.into_txn());
        assert!(script.has_else);
    }

    #[tokio::test]
    async fn comparisons_are_numeric_unless_quoted() {
        let text = "value a > 30; value b < -5; value c >= 30; value d <= 30; value e > '30'; value f < '1.5'; value g = 30";
        let script = parse(text).await.unwrap();
        let numbers = [("a", Relation::Greater, 30), ("b", Relation::Less, -5)];
        let numbers = numbers.into_iter().chain([("c", Relation::Greater, 29), ("d", Relation::Less, 31)]);
        let numbers = numbers.map(|(key, relation, number)| NumberCompare::new(key, relation, number));
        assert_eq!(script.numbers, numbers.collect::<Vec<_>>());
        let bytes = Transaction::new()
            .when("e", Condition::Value(Relation::Greater, b"30".to_vec()))
            .when("f", Condition::Value(Relation::Less, b"1.5".to_vec()))
            .when_value("g", "30");
        assert_eq!(script.txn, bytes.into_txn());
        for wrong in [
            "value a >= x",
            "value a <= '3'",
            "value a > 9223372036854775808",
            "value a <= 9223372036854775807",
        ] {
            assert_eq!(parse(wrong).await.unwrap_err().exit(), Exit::Usage, "{wrong}");
        }
    }

    #[tokio::test]
    async fn keys_may_expire_in_either_block() {
        let script = parse("put a 1 --ttl 5s; persist b; else: expire c 2m; get c").await.unwrap();
        assert_eq!(script.txn, Transaction::new().put("a", "1").otherwise().get("c").into_txn());
        let after = |key, seconds| KeyExpiry::new(key, Some(Duration::from_secs(seconds)));
        assert_eq!(script.expiries, [after("a", 5), KeyExpiry::new("b", None), after("c", 120).otherwise()]);
    }

    #[tokio::test]
    async fn one_line_needs_no_headers_but_else() {
        let script = parse("absent lock; put lock me; swap a b").await.unwrap();
        let expected = Transaction::new().when_absent("lock").put("lock", "me").copy("b", "a").copy("a", "b");
        assert_eq!((script.txn, script.has_else), (expected.into_txn(), false));
        assert!(parse("get a; else:").await.unwrap().has_else);
    }

    #[tokio::test]
    async fn script_errors_name_their_line() {
        for (line, part) in [
            ("nonsense a", "isn't an operation"),
            ("put a", "hint: put K V"),
            ("put a two words", "contains spaces"),
            ("value a = two words", "contains spaces"),
            ("put a b --ttl", "hint: put K V"),
            ("put color #fff", "# begins a comment"),
            ("put a b --ttl 5", "a number and a unit"),
            ("expire a", "hint: expire K TIME"),
            ("deadline a < 5", "hint: deadline K = D"),
            ("del", "hint: del K..."),
            ("put a -", "stdin"),
            ("put a @/nonexistent", "/nonexistent"),
            ("incr a x", "a valid number"),
            ("version a = -1", "a valid number"),
            ("value a == b", "= != < or >"),
            ("compare: get a", "isn't a comparison"),
            ("then: present a", "the `compare:` block"),
            ("get 'a", "isn't closed"),
        ] {
            let failure = parse(&format!("get first\n{line}")).await.unwrap_err();
            let report = failure.report();
            assert!(report.starts_with("error[USAGE]: line 2: "), "{report}");
            assert!(report.contains(part), "{report}");
            assert_eq!(failure.exit(), Exit::Usage);
        }
    }

    #[tokio::test]
    async fn a_line_that_would_write_other_keys_or_under_another_condition_is_refused() {
        for (text, part) in [
            ("absent a\n\nput a 1\n\nput b 1\n\n", "line 5: this operation follows a blank line"),
            ("absent a\nput a 1\n \n# otherwise\nput b 1", "line 5: this operation follows a blank line"),
            ("absent a\n\n\nput b 1", "line 4: this operation follows a blank line"),
            ("del --prefix a/", "isn't a flag"),
            ("put a --keep-ttl", "isn't a flag"),
            ("value a > 9.5", "isn't a whole number"),
        ] {
            let failure = parse(text).await.unwrap_err();
            assert!(failure.report().contains(part), "{text:?}: {}", failure.report());
            assert_eq!(failure.exit(), Exit::Usage);
        }
    }

    #[tokio::test]
    async fn a_line_that_is_probably_misread_gets_a_warning() {
        for (text, part) in [
            ("put a {\"b\":1}", "line 1: quotes are removed from \"{b:1}\""),
            ("get a\nput a C:\\temp", "line 2: backslashes are removed"),
            ("del a #b", "# begins a comment"),
            ("absent a; then: put a 1\ncompare: absent b; then: put b 1", "line 2: all comparisons"),
        ] {
            let warnings = parse(text).await.unwrap().warnings;
            assert!(matches!(&warnings[..], [only] if only.contains(part)), "{text:?}: {warnings:?}");
        }
        for text in [
            "\n\nabsent a\n\nput a 1\nput b 1\n\n",
            "put a 1\n\nput b 1",
            "absent a\nthen:\nput a 1\n\nput b 1",
            "absent a\nput a 1\n\nput b 1\nelse:\nget a",
            "value a > '9.5'; put a 1 --ttl 5s; cas --absent b '--x'",
        ] {
            assert_eq!(parse(text).await.unwrap().warnings, [""; 0], "{text:?}");
        }
    }

    #[tokio::test]
    async fn of_a_wrong_line_nothing_is_taken() {
        let mut script = Script::default();
        script.line("get a", &context()).await.unwrap();
        let before = script.clone();
        script.line("else: get b; nonsense", &context()).await.unwrap_err();
        assert_eq!(script, before);
    }
}
