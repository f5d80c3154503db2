//! Tests of the protocol, and the parser's fuzzer. `FUZZ_CASES` sets its number of inputs.

use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Feeds the input in pieces of this size.
fn parse(input: &[u8], piece: usize, is_guest: bool) -> (Vec<Vec<Bytes>>, Option<ParseError>) {
    let mut parser = Parser::default();
    let mut buffer = BytesMut::new();
    let mut commands = Vec::new();
    for piece in input.chunks(piece) {
        buffer.extend_from_slice(piece);
        loop {
            match parser.next(&mut buffer, is_guest) {
                Ok(Some(command)) => commands.push(command),
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
        assert!(parser.memory() <= 128 + 16 * input.len());
    }
    (commands, None)
}

fn encode(reply: &Reply, protocol: Protocol) -> BytesMut {
    let mut out = BytesMut::new();
    reply.encode(protocol, &mut out);
    out
}

#[test]
fn inline_commands_have_quotes_and_escapes() {
    let (commands, error) =
        parse(b"\xef\xbb\xbfset \"a\\x41\\n b\" 'it\\'s' \"\"\r\n\n*-1\r\nping\n'a'b\n", 1, false);
    assert_eq!(commands, [vec!["set", "aA\n b", "it's", ""], vec!["ping"]]);
    assert_eq!(error, Some(ParseError::Invalid("unbalanced quotes in request".to_owned())));
}

#[test]
fn a_header_is_enough_for_a_refusal() {
    for input in ["*1048577\r\n", "*2\r\n$1\r\na\r\n$8388609\r\n", "*1\r\n$9223372036854775807\r\n"] {
        assert!(matches!(parse(input.as_bytes(), 1, false).1, Some(ParseError::Invalid(_))), "{input}");
    }
    for input in ["*11\r\n", "*1\r\n$16385\r\n", "*1048576\r\n$8388608\r\n"] {
        assert_eq!(parse(input.as_bytes(), 1, true).1, Some(ParseError::NeedsLogin), "{input}");
        assert_eq!(parse(input.as_bytes(), 1, false).1, None, "{input}");
    }
}

#[test]
fn a_line_break_cannot_begin_another_reply() {
    assert_eq!(encode(&Reply::error("ERR a\r\n+OK"), Protocol::Resp2), "-ERR a  +OK\r\n");
}

#[test]
fn resp2_has_a_form_for_each_type_of_resp3() {
    let reply =
        Reply::Map(vec![Reply::Double(1.0), Reply::Boolean(true), Reply::Null, Reply::Verbatim("a".into())]);
    assert_eq!(encode(&reply, Protocol::Resp2), "*4\r\n$1\r\n1\r\n:1\r\n$-1\r\n$1\r\na\r\n");
    assert_eq!(encode(&reply, Protocol::Resp3), "%2\r\n,1\r\n#t\r\n_\r\n=5\r\ntxt:a\r\n");
}

#[test]
fn fuzz_parser() {
    let tokens =
        ["*", "$", "\r\n", "\n", "-", "0", "7", "99999", "18446744073709551615", "\"", "'", "\\x", " "];
    let cases = std::env::var("FUZZ_CASES").map_or(20_000, |cases| cases.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..cases {
        let mut input =
            b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\na\r\nb\r\nget \"k\\x00\" 'v'\r\n*1\r\n$4\r\nPING\r\n"
                .to_vec();
        for _ in 0..rng.random_range(0..5) {
            let at = rng.random_range(0..input.len());
            match rng.random_range(0..3) {
                0 => input[at] = rng.random(),
                1 => _ = input.remove(at),
                _ => _ = input.splice(at..at, tokens[rng.random_range(0..tokens.len())].bytes()),
            }
        }
        let is_guest = rng.random();
        let whole = parse(&input, input.len(), is_guest);
        assert_eq!(parse(&input, rng.random_range(1..9), is_guest), whole, "{}", input.escape_ascii());
        for command in whole.0 {
            let encoded =
                encode(&Reply::Array(command.iter().cloned().map(Reply::Bulk).collect()), Protocol::Resp2);
            assert_eq!(parse(&encoded, 64, false), (vec![command], None));
        }
    }
}
