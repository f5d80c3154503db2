//! The shape of JSON: its keys, and the types of their values. A script continues to work if all of them
//! still exist.

use serde_json::{Map, Value};

/// Replaces every value by the name of its type. The first element of an array stands for all.
pub(crate) fn of(json: &Value) -> Value {
    match json {
        Value::Null => Value::Null,
        Value::Bool(_) => "bool".into(),
        Value::Number(_) => "number".into(),
        Value::String(_) => "string".into(),
        Value::Array(elements) => elements.iter().take(1).map(of).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| (key.clone(), of(value))).collect::<Map<_, _>>().into()
        }
    }
}

/// Adds everything to `lost` that `before` contains and `now` doesn't. Null and empty arrays are ignored,
/// because they don't show the type of other values.
pub(crate) fn compare(before: &Value, now: &Value, at: &str, lost: &mut Vec<String>) {
    match (before, now) {
        (Value::Null, _) => {}
        (Value::Object(fields), Value::Object(now)) => {
            for (key, before) in fields {
                match now.get(key) {
                    None => lost.push(format!("{at}: no {key}")),
                    Some(now) => compare(before, now, &format!("{at}.{key}"), lost),
                }
            }
        }
        (Value::Array(before), Value::Array(now)) => {
            if let (Some(before), Some(now)) = (before.first(), now.first()) {
                compare(before, now, &format!("{at}[]"), lost);
            }
        }
        (Value::String(_), Value::Null) => {}
        _ if before == now => {}
        _ => lost.push(format!("{at}: was {before}, is {now}")),
    }
}

#[test]
fn removed_or_retyped_fields_are_detected_but_additions_pass() {
    let json = |text: &str| of(&serde_json::from_str(text).unwrap());
    let before = json(r#"{"a":1,"b":[{"c":"x"}],"d":null,"e":[],"f":true}"#);
    let lost = |now: &str| {
        let mut lost = Vec::new();
        compare(&before, &json(now), "call", &mut lost);
        lost
    };
    assert_eq!(lost(r#"{"a":2.5,"b":[{"c":"y","new":1}],"d":"x","e":[1],"f":false,"g":1}"#), [""; 0]);
    assert_eq!(lost(r#"{"a":null,"b":[],"d":null,"e":[],"f":true}"#), [""; 0]);
    let gone = lost(r#"{"a":"1","b":[{}],"d":1,"e":[]}"#);
    assert_eq!(gone, ["call.a: was \"number\", is \"string\"", "call.b[]: no c", "call: no f"]);
    assert_eq!(lost("3").len(), 1);
}
