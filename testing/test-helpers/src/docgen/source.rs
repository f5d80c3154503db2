//! Finds names that the code has only as string literals, such as error codes and environment variables.

use std::fs;

/// Returns the text of each Rust file below a folder of the repository, without tests and comment lines.
pub fn files(folder: &str) -> Vec<String> {
    let mut texts = Vec::new();
    let mut paths = vec![super::root().join(folder)];
    while let Some(path) = paths.pop() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with("tests") || name.ends_with("tests.rs") || name == "reference.rs" {
            continue;
        }
        if path.is_dir() {
            let entries = fs::read_dir(&path).expect("the folder can be read");
            paths.extend(entries.flatten().map(|entry| entry.path()));
        } else if name.ends_with(".rs") {
            texts.push(without_tests(&fs::read_to_string(&path).expect("the file can be read")));
        }
    }
    assert!(!texts.is_empty(), "{folder} has no Rust files");
    texts
}

fn without_tests(file: &str) -> String {
    let code = file.lines().take_while(|line| !line.ends_with("mod tests {"));
    code.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// Returns the string literals in capitals, such as `"NO_LEADER"`, except for bytes, variables of the build, and
/// placeholders in the help.
pub fn capitals(code: &str) -> Vec<String> {
    let is_name = |text: &str| {
        text.len() > 1
            && text.starts_with(|c: char| c.is_ascii_uppercase())
            && text.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_')
    };
    let is_other = |before: &str| ["b", "env!(", "value_name = "].iter().any(|end| before.ends_with(end));
    let parts: Vec<&str> = code.split('"').collect();
    parts.windows(3).filter(|it| !is_other(it[0]) && is_name(it[1])).map(|it| it[1].to_owned()).collect()
}

/// Returns the argument with this index, from 0, of each call of a function. The arguments up to this one must
/// contain no commas or parentheses.
pub fn arguments<'a>(code: &'a str, function: &str, index: usize) -> Vec<&'a str> {
    let call = format!("{function}(");
    let calls = code.split(&call).skip(1);
    calls.filter_map(|rest| rest.split([',', ')']).nth(index)).map(str::trim).collect()
}

/// Returns the content of an expression that is a string literal.
pub fn literal(expression: &str) -> Option<&str> {
    expression.strip_prefix('"')?.strip_suffix('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_outside_of_tests_and_comments() {
        let file = "// \"OLD\"\nfail(\n  1,\n  \"BUSY\",\n); f('\"', \"B64\", b\"MAGIC\", env!(\"CARGO\"), \"Text\");\n\
                    #[cfg(test)]\nmod tests {\nfail(2, \"TEST\") }";
        let code = without_tests(file);
        assert_eq!(capitals(&code), ["BUSY", "B64"]);
        assert_eq!(arguments(&code, "fail", 1), ["\"BUSY\""]);
    }
}
