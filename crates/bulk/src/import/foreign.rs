//! Suggests the commands that convert files of other programs into records.

use serde_json::Value;

use super::consul;

/// Suggests how to import a text that has no record where one was expected. Returns `None` if the text isn't
/// recognized. `file` is the name of the file, quoted for a shell. `in_array` says whether the text is in a
/// JSON array.
pub(super) fn hint(piece: &[u8], file: &str, in_array: bool) -> Option<String> {
    let piece = piece.trim_ascii();
    let is_own =
        |pair: &consul::Pair| pair.flags.is_none() && !piece.windows(5).any(|name| name == b"\"Key\"");
    if consul::read(piece).is_ok_and(|pair| !is_own(&pair) || pair.record.value.is_empty()) {
        return Some(format!(
            "for a file of Consul, with values in base64: kvctl import --format consul {file}"
        ));
    }
    if piece.starts_with(b"{") || piece.starts_with(b"[") {
        let filter = jq_filter(piece)?;
        let each = if in_array { ".[]|" } else { "" };
        return Some(format!("jq -c '{each}{filter}' {file} | kvctl import -"));
    }
    table(&String::from_utf8_lossy(piece), file)
}

/// Returns the `jq` filter that converts a JSON value into records.
fn jq_filter(piece: &[u8]) -> Option<&'static str> {
    let value: Value = serde_json::from_slice(piece).ok()?;
    let Value::Object(fields) = value else {
        let is_pair = value.as_array().is_some_and(|items| items.len() == 2);
        return is_pair.then_some("{key:.[0],value:.[1]}");
    };
    let has = |name| fields.contains_key(name);
    Some(match (has("key"), has("value")) {
        // The output of `kvctl -o json scan`.
        (false, _) if has("pairs") => ".pairs[]|{key,value}",
        (true, true) if matches!(fields["value"], Value::Object(_) | Value::Array(_)) => {
            ".value|=tojson|{key,value}"
        }
        (true, true) if fields.len() > 2 && !has("ttl_ms") => "{key,value}",
        (true, _) | (_, true) => return None,
        (false, false) if has("Key") && has("Value") => "{key:.Key,value:.Value}",
        // Each field is a key with its value.
        (false, false) if !fields.is_empty() => "to_entries[]",
        (false, false) => return None,
    })
}

/// Suggests how to import a text that isn't JSON.
fn table(text: &str, file: &str) -> Option<String> {
    let line = text.lines().next()?;
    if line.contains('\t') {
        return Some("--format tsv reads KEY TAB VALUE".to_owned());
    }
    if line.starts_with('"') && line.contains("\",") {
        return Some(
            "--format redis reads the output of redis-cli, --format csv reads other tables".to_owned(),
        );
    }
    line.contains([',', ';'])
        .then(|| format!("for a table with commas or semicolons: kvctl import --format csv {file}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(piece: &str, in_array: bool, expected: &str) {
        assert_eq!(hint(piece.as_bytes(), "f.json", in_array).unwrap(), expected);
    }

    #[test]
    fn json_of_other_programs_goes_through_jq() {
        check(r#"{"a":"1","b":"2"}"#, false, "jq -c 'to_entries[]' f.json | kvctl import -");
        check(r#"["a","1"]"#, true, "jq -c '.[]|{key:.[0],value:.[1]}' f.json | kvctl import -");
        check(
            r#"{"key":"a","value":{"x":1}}"#,
            false,
            "jq -c '.value|=tojson|{key,value}' f.json | kvctl import -",
        );
        assert_eq!(hint(br#"{"key":"a"}"#, "f.json", false), None);
    }

    #[test]
    fn a_table_needs_its_format() {
        let hint = |line: &str| hint(line.as_bytes(), "f.txt", false);
        assert!(hint("a;b").unwrap().ends_with("kvctl import --format csv f.txt"));
        assert_eq!(hint("just words"), None);
    }
}
