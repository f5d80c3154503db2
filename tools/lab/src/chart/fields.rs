//! Turns any JSON into named fields with short texts, and compares the fields before and after a step.
//!
//! A list or a table becomes a row of cells. An object that only wraps other fields becomes a part of their names:
//! `{"raft": {"log": [{"term": 1, "op": "a"}]}}` is the field `raft.log`, with one cell `a` that has the tag `1`.

use exercise::KEYS;
use exercise::json::printable;
use serde::Serialize;
use serde_json::{Map, Value};

use super::terms::{Term, USUAL_NAMES};

/// Maximum number of fields of a node or message. A screen has no room for more.
const FIELDS_MAX: usize = 40;
/// Maximum number of cells in a row, so that it fits on a line.
const CELLS_MAX: usize = 8;
/// Maximum number of characters of a name or value, for the same reason.
const CHARS_MAX: usize = 72;
/// The text of `null`.
const NOTHING: &str = "none";

/// A field of a node or a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Field {
    /// Its path, such as `raft.log`.
    pub name: String,
    /// Whether it is on disk.
    pub is_durable: bool,
    /// Whether it is a list or a table.
    pub is_row: bool,
    /// Its cells or its value. A replaced item stands before its successor.
    pub items: Vec<Item>,
}

/// A value or a cell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Item {
    /// Its key in a table.
    pub label: String,
    /// The term or ballot that it begins with.
    pub tag: String,
    /// The rest of it.
    pub text: String,
    /// Its change in this step.
    pub change: Change,
}

/// What a step did to an [`Item`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Nothing.
    #[default]
    Kept,
    /// It wrote the item.
    Added,
    /// It deleted or replaced the item.
    Removed,
}

impl Field {
    pub(super) fn has_changed(&self) -> bool {
        self.items.iter().any(|item| item.change != Change::Kept)
    }

    /// Keeps the cells around the first change, or else the newest ones, and counts the others.
    pub(super) fn shortened(mut self) -> Field {
        let last_start = self.items.len().saturating_sub(CELLS_MAX);
        let changed = self.items.iter().position(|item| item.change != Change::Kept);
        let start = changed.map_or(last_start, |index| index.saturating_sub(1).min(last_start));
        let gap =
            |count: usize| (count > 0).then(|| Item { text: format!("… {count} more"), ..Item::default() });
        self.items.truncate(start + CELLS_MAX);
        self.items.extend(gap(last_start - start));
        self.items.splice(..start, gap(start));
        self
    }

    /// Returns the item that has the place of another field's item: the same key, or else the same index.
    fn counterpart(&self, index: usize, item: &Item) -> Option<&Item> {
        let same_index = self.items.get(index).filter(|other| other.label == item.label);
        if item.label.is_empty() {
            return same_index;
        }
        same_index.or_else(|| self.items.iter().find(|other| other.label == item.label))
    }
}

/// Returns the fields of a value. `term` is the name of the program's term or ballot.
pub(super) fn read(value: &Value, term: &str) -> Vec<Field> {
    let mut fields = Vec::new();
    match value {
        Value::Null => {}
        Value::Object(members) => {
            for (name, member) in members {
                collect(name, member, term, &mut fields);
            }
        }
        other => collect("value", other, term, &mut fields),
    }
    fields
}

/// Returns the fields of both moments, with each difference marked.
pub(super) fn compare(before: &[Field], after: &[Field]) -> Vec<Field> {
    let is_same = |a: &Field, b: &Field| a.name == b.name && a.is_durable == b.is_durable;
    let emptied = |field: &Field| Field { items: Vec::new(), ..field.clone() };
    let present = after.iter().map(|new| match before.iter().find(|old| is_same(old, new)) {
        Some(old) => merge(old, new),
        None => merge(&emptied(new), new),
    });
    let gone = before.iter().filter(|old| !after.iter().any(|new| is_same(old, new)));
    present.chain(gone.map(|old| merge(old, &emptied(old)))).collect()
}

/// Keeps as many fields and cells as a screen can show, and says if there are more.
pub(super) fn shown(fields: impl IntoIterator<Item = Field>) -> Vec<Field> {
    let mut fields: Vec<Field> = fields.into_iter().map(Field::shortened).collect();
    if fields.len() > FIELDS_MAX {
        let rest = Item { text: format!("{} more fields", fields.len() - FIELDS_MAX), ..Item::default() };
        fields.truncate(FIELDS_MAX);
        fields.push(Field { name: "…".to_string(), is_durable: false, is_row: false, items: vec![rest] });
    }
    fields
}

fn merge(old: &Field, new: &Field) -> Field {
    let marked = |item: &Item, change| Item { change, ..item.clone() };
    let mut items = Vec::new();
    for (index, item) in new.items.iter().enumerate() {
        let earlier = old.counterpart(index, item);
        if earlier == Some(item) {
            items.push(item.clone());
        } else {
            items.extend(earlier.map(|earlier| marked(earlier, Change::Removed)));
            items.push(marked(item, Change::Added));
        }
    }
    let gone = old.items.iter().enumerate().filter(|(index, item)| new.counterpart(*index, item).is_none());
    items.extend(gone.map(|(_, item)| marked(item, Change::Removed)));
    items.retain(|item| item.change != Change::Removed || old.is_row || item.text != NOTHING);
    Field { name: new.name.clone(), is_durable: new.is_durable, is_row: old.is_row || new.is_row, items }
}

fn collect(name: &str, value: &Value, term: &str, fields: &mut Vec<Field>) {
    let field = |is_row, items| Field { name: cut(name), is_durable: false, is_row, items };
    match value {
        Value::Array(_) if is_ballot(value) => fields.push(field(false, vec![item("", value, term)])),
        // A vote, such as `[[2, "n1"], "a"]`, is one cell.
        Value::Array(parts) if parts.len() == 2 && is_ballot(&parts[0]) && !is_ballot(&parts[1]) => {
            fields.push(field(true, vec![item("", value, term)]));
        }
        Value::Array(items) => fields.push(field(true, items.iter().map(|it| item("", it, term)).collect())),
        Value::Object(members) if operation(members).is_some() => {
            fields.push(field(false, vec![item("", value, term)]));
        }
        Value::Object(members) if is_wrapper(members) => {
            for (key, member) in members {
                collect(&format!("{name}.{key}"), member, term, fields);
            }
        }
        Value::Object(members) => {
            let mut items: Vec<Item> = members.iter().map(|(key, it)| item(key, it, term)).collect();
            items.sort_by_key(|item| item.label.parse::<i64>().ok());
            fields.push(field(true, items));
        }
        _ => fields.push(field(false, vec![item("", value, term)])),
    }
}

/// Whether a value is a round with a node's name. Two numbers may just as well be a list.
fn is_ballot(value: &Value) -> bool {
    (value.is_array() || value.is_object()) && !value[1].is_number() && Term::read(value).is_some()
}

/// Whether an object has further collections under fixed names. The keys of a table have digits, as in `7` or `n1`.
fn is_wrapper(members: &Map<String, Value>) -> bool {
    let is_collection = |value: &Value| value.is_object() || (value.is_array() && !is_ballot(value));
    members.values().any(is_collection)
        && !members.keys().all(|key| key.contains(|c: char| c.is_ascii_digit()))
}

fn item(label: &str, value: &Value, term: &str) -> Item {
    let (tag, text) = split_tag(value, term).unwrap_or_else(|| (String::new(), describe(value)));
    Item { label: cut(label), tag, text: cut(&text), change: Change::Kept }
}

/// Separates the term of an entry from the rest.
fn split_tag(value: &Value, term: &str) -> Option<(String, String)> {
    match value {
        _ if is_ballot(value) => None,
        Value::Array(parts) if parts.len() > 1 && !parts.iter().all(Value::is_number) => {
            Some((Term::read(&parts[0])?.to_string(), describe(&parts[1..].into())))
        }
        Value::Object(members) => {
            let mut rest = members.clone();
            let tag = Term::read(&[term].iter().chain(&USUAL_NAMES).find_map(|name| rest.remove(*name))?)?;
            Some((tag.to_string(), describe(&rest.into())))
        }
        _ => None,
    }
}

/// Returns a value in few characters. A text speaks for itself, but a number or a flag keeps its name.
fn describe(value: &Value) -> String {
    if let Some(ballot) = Term::read(value).filter(|_| is_ballot(value)) {
        return ballot.to_string();
    }
    let parts: Vec<String> = match value {
        Value::Null => Vec::new(),
        // Some programs store each command as a text of JSON.
        Value::String(text) if text.starts_with(['[', '{']) => {
            return serde_json::from_str(text).map_or_else(|_| text.clone(), |inner| describe(&inner));
        }
        Value::String(text) if !text.is_empty() => return text.clone(),
        Value::String(_) | Value::Bool(_) | Value::Number(_) => return value.to_string(),
        Value::Array(items) => items.iter().map(describe).collect(),
        Value::Object(members) => {
            if let Some(text) = operation(members) {
                return text;
            }
            let member = |(key, value): (&String, &Value)| {
                let is_data = KEYS.contains(&key.as_str()) || key.contains(|c: char| c.is_ascii_digit());
                let is_named = is_data || value.is_number() || value.is_boolean();
                if is_named { format!("{key}:{}", describe(value)) } else { describe(value) }
            };
            members.iter().filter(|(_, value)| !value.is_null()).map(member).collect()
        }
    };
    if parts.iter().all(|part| part == NOTHING) { NOTHING.to_string() } else { parts.join(" ") }
}

/// Abbreviates a client's request or its reply, whose form the judge defines. Fields that the program added stay.
fn operation(members: &Map<String, Value>) -> Option<String> {
    let part = |name: &str| members.get(name).map(describe);
    let text = match members.get("type")?.as_str()? {
        "read" => format!("read {}", part("key")?),
        "append" => format!("{}+={}", part("key")?, part("value")?),
        "write" => format!("{}={}", part("key")?, part("value")?),
        "cas" => format!("cas {} {} {}", part("key")?, part("from")?, part("to")?),
        other => format!("#{} {}", part("in_reply_to")?, part("value").unwrap_or(other.to_string())),
    };
    let mut rest = members.clone();
    rest.retain(|name, _| {
        !["type", "key", "value", "from", "to", "msg_id", "in_reply_to"].contains(&&name[..])
    });
    Some(if rest.is_empty() { text } else { format!("{text} {}", describe(&rest.into())) })
}

fn cut(text: &str) -> String {
    let mut chars: Vec<char> = printable(text).chars().collect();
    if chars.len() > CHARS_MAX {
        chars.splice(CHARS_MAX / 2..chars.len() - CHARS_MAX / 2, ['…']);
    }
    chars.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn changes(before: &Value, after: &Value) -> String {
        let fields = compare(&read(before, "era"), &read(after, "era"));
        let mut text = String::new();
        for field in shown(fields.into_iter().filter(Field::has_changed)) {
            text += &field.name;
            for item in field.items {
                let sign = ["", "+", "-"][item.change as usize];
                text += &format!(" {sign}({}|{}|{})", item.label, item.tag, item.text);
            }
        }
        text
    }

    #[test]
    fn a_log_is_a_row_of_cells_in_any_shape() {
        let request = json!({"type": "append", "key": "x", "value": "a", "msg_id": 1});
        for (state, row) in [
            (json!({"log": [{"era": 2, "op": request}]}), "log +(|2|x+=a)"),
            (json!({"raft": {"book": [[2, "c1", request]]}}), "raft.book +(|2|c1 x+=a)"),
            (json!({"slots": {"10": [[2, "n1"], null], "9": "b"}}), "slots +(9||b) +(10|2.n1|none)"),
            (json!({"hard": {"era": 2, "vote": "n1"}}), "hard +(era||2) +(vote||n1)"),
            (json!({"texts": [request.to_string(), "[a"]}), "texts +(||x+=a) +(||[a)"),
            (json!([7, false]), "value +(||7) +(||false)"),
        ] {
            assert_eq!(changes(&Value::Null, &state), row);
        }
    }

    #[test]
    fn replaced_and_deleted_values_stay_visible() {
        assert_eq!(
            changes(&json!({"l": ["a", "b", "c"]}), &json!({"l": ["a", "d"]})),
            "l (||a) -(||b) +(||d) -(||c)"
        );
        assert_eq!(changes(&json!({"vote": "n1"}), &json!({})), "vote -(||n1)");
        assert_eq!(changes(&json!({"vote": "n1"}), &json!({"vote": null})), "vote -(||n1) +(||none)");
    }

    #[test]
    fn a_long_list_shows_its_change_and_counts_the_rest() {
        let before = json!({"log": vec![0; 600]});
        let mut after = before.clone();
        after["log"][100] = json!(1);
        let row = changes(&before, &after);
        assert!(row.starts_with("log (||… 99 more) (||0) -(||0) +(||1)"), "{row}");
        assert!(row.ends_with("(||… 494 more)"), "{row}");
    }
}
