//! Compares a JSON report with the released one.

use serde_json::Value;

/// Path suffixes of the fields whose values may differ.
const TYPE_ONLY: &[&[&str]] = &[
    // Wording.
    &[".why", ".what", ".detail", ".message", ".list", ".next", ".fault"],
    // Timing.
    &[".process", ".since_seconds", ".rewinds", ".lastLedgerCreatedTimestamp"],
    // The ledger that is open for writing.
    &[".currentLedgerEntries", ".currentLedgerSize"],
];

/// Lists the released fields that are missing or changed. New fields are allowed. Fields whose path
/// ends in one of `type_only` are compared by type, and so is everything inside them.
pub fn differences(released: &Value, found: &Value, type_only: &[&str]) -> Vec<String> {
    let type_only = [&TYPE_ONLY.concat(), type_only].concat();
    compare("", released, found, &type_only)
}

fn compare(path: &str, released: &Value, found: &Value, type_only: &[&str]) -> Vec<String> {
    let exact = !type_only.iter().any(|suffix| format!("{path}.").contains(&format!("{suffix}.")));
    match (released, found) {
        (Value::Object(released), Value::Object(found)) => {
            let field = |(name, released)| match found.get::<String>(name) {
                Some(found) => compare(&format!("{path}.{name}"), released, found, type_only),
                None => vec![format!("{path}.{name} is missing")],
            };
            released.iter().flat_map(field).collect()
        }
        (Value::Array(released), Value::Array(found)) => {
            let (released, found) = (without_empty_ledgers(released), without_empty_ledgers(found));
            if released.len() != found.len() && (exact || found.is_empty()) {
                return vec![format!("{path} had {} items, has {}", released.len(), found.len())];
            }
            released.iter().zip(found).flat_map(|(a, b)| compare(path, a, b, type_only)).collect()
        }
        (Value::Number(a), Value::Number(b)) if !exact && a.is_f64() == b.is_f64() => Vec::new(),
        (Value::String(_), Value::String(_)) if !exact => Vec::new(),
        _ if released == found => Vec::new(),
        _ => vec![format!("{path} was {released}, is {found}")],
    }
}

/// Whether a topic has an empty ledger is an implementation detail.
fn without_empty_ledgers(items: &[Value]) -> Vec<&Value> {
    let is_ledger = |item: &Value| item["ledger"].is_u64() || item["ledgerId"].is_u64();
    items.iter().filter(|item| !(is_ledger(item) && item["entries"] == 0)).collect()
}

#[test]
fn only_new_fields_and_new_wording_pass() {
    use serde_json::json;
    let released = json!([{"backlog": 3, "why": "a", "failed": null}]);
    let count = |found| differences(&released, &found, &[]).len();
    assert_eq!(count(json!([{"backlog": 3, "why": "b", "failed": null, "new": 1}])), 0);
    assert_eq!(count(json!([{"backlog": 4, "why": 1}])), 3);
    assert_eq!(count(json!([])), 1);
}
