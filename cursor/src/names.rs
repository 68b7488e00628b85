//! Where the records of topics and cursors are kept, as Apache Pulsar lays them out.

use std::fmt::Write;

use georepl_storage::MetadataStore;

/// An invalid topic or cursor name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    /// The name is malformed.
    #[error(
        "invalid topic or cursor name {0:?}: use persistent://tenant/namespace/topic, or non-empty parts \
         joined by `/`, without control characters; on ZooKeeper, no part may be `.` or `..`, and tenants \
         and namespaces may not contain emoji or other characters from U+E000 to U+F8FF or above U+FFEF"
    )]
    Malformed(String),
    /// It is longer than [`NAME_BYTES_MAX`].
    #[error(
        "the name starting with {start:?} is too long: {bytes} bytes, and the limit is {NAME_BYTES_MAX}; shorten it"
    )]
    TooLong {
        /// Its first characters.
        start: String,
        /// Its length in bytes.
        bytes: usize,
    },
}

/// The length limit of a topic or cursor name, in bytes. Names appear in keys, metadata and messages.
pub const NAME_BYTES_MAX: usize = 1_024;

fn bounded(name: &str) -> Result<(), InvalidName> {
    match name.len() {
        0..=NAME_BYTES_MAX => Ok(()),
        bytes => Err(InvalidName::TooLong { start: name.chars().take(40).collect(), bytes }),
    }
}

/// Checks a topic name. The valid forms are `persistent://tenant/namespace/topic`, or names joined by `/`.
///
/// # Errors
/// [`InvalidName`].
pub fn check_topic_name(name: &str) -> Result<(), InvalidName> {
    persistence_path(name).map(drop)
}

/// The name of a topic's managed ledger: `persistent://tenant/namespace/topic` becomes
/// `tenant/namespace/persistent/topic`, with the topic's own name encoded; a name without a
/// scheme is one already.
pub fn persistence_path(name: &str) -> Result<String, InvalidName> {
    let invalid = || InvalidName::Malformed(name.to_owned());
    bounded(name)?;
    let path = match name.strip_prefix("persistent://") {
        None => name.to_owned(),
        Some(rest) => {
            let mut parts = rest.splitn(3, '/');
            let mut part = || parts.next().ok_or_else(invalid);
            let (tenant, namespace, topic) = (part()?, part()?, part()?);
            format!("{tenant}/{namespace}/persistent/{}", encoded(topic))
        }
    };
    if name.contains(char::is_control) || path.split('/').any(str::is_empty) {
        return Err(invalid());
    }
    Ok(path)
}

/// A topic's name as one name of a key: the same for all that mean the same topic.
///
/// # Errors
/// [`InvalidName`].
pub fn key_name(topic: &str) -> Result<String, InvalidName> {
    persistence_path(topic).map(|path| encoded(&path))
}

/// A topic's name as a listing returns it: the same for all that mean the same topic.
///
/// # Errors
/// [`InvalidName`].
pub fn full_name(topic: &str) -> Result<String, InvalidName> {
    persistence_path(topic).map(|path| name_of(&path))
}

/// The name of the topic whose managed ledger is `path`.
pub(crate) fn name_of(path: &str) -> String {
    match path.split('/').collect::<Vec<_>>()[..] {
        [tenant, namespace, "persistent", topic] => {
            format!("persistent://{tenant}/{namespace}/{}", decoded(topic))
        }
        _ => path.to_owned(),
    }
}

/// The name prefix of georepl's internal cursors. They retain entries like any other cursor, but do
/// not count towards a backlog quota.
pub const OWN_CURSORS: &str = "georepl.";

/// What the record of a ledger says under this name: the path of the topic that it was created for.
pub(crate) const FOR_TOPIC: &str = "pulsar/managed-ledger";

/// And under this one: the cursor, if it was created for one.
pub(crate) const FOR_CURSOR: &str = "pulsar/cursor";

/// Refuses the topic or cursor `name` if the store cannot hold its key.
pub(crate) fn check_key(
    store: &dyn MetadataStore,
    name: &str,
    key: &str,
) -> Result<(), InvalidName> {
    if store.accepts_key(key) { Ok(()) } else { Err(InvalidName::Malformed(name.to_owned())) }
}

/// The key of a topic's record.
pub(crate) fn topic_key(path: &str) -> String {
    format!("managed-ledgers/{path}")
}

/// The key of a cursor's record.
pub(crate) fn cursor_key(path: &str, cursor: &str) -> Result<String, InvalidName> {
    bounded(cursor)?;
    if cursor.is_empty() || cursor.contains(char::is_control) {
        return Err(InvalidName::Malformed(cursor.to_owned()));
    }
    Ok(format!("managed-ledgers/{path}/{}", encoded(cursor)))
}

/// Form encoding, which is what Pulsar uses for the last part of a path.
fn encoded(name: &str) -> String {
    let mut text = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' | b'*' | b'_' => {
                text.push(char::from(byte));
            }
            b' ' => text.push('+'),
            other => write!(text, "%{other:02X}").expect("a string takes any text"),
        }
    }
    text
}

/// The name that was encoded; text that no encoding yields is taken as it is.
pub(crate) fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let escaped = match (first, tail) {
            (b'%', [high, low, ..]) => {
                let digit = |byte: &u8| char::from(*byte).to_digit(16);
                digit(high).zip(digit(low)).map(|(high, low)| (16 * high + low) as u8)
            }
            _ => None,
        };
        rest = if escaped.is_some() { &tail[2..] } else { tail };
        bytes.push(escaped.unwrap_or(if *first == b'+' { b' ' } else { *first }));
    }
    String::from_utf8(bytes).unwrap_or_else(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_cursors_have_pulsars_paths() {
        let path = persistence_path("persistent://acme/eu/orders v2/é").unwrap();
        assert_eq!(path, "acme/eu/persistent/orders+v2%2F%C3%A9");
        assert_eq!(topic_key(&path), format!("managed-ledgers/{path}"));
        let key = cursor_key("acme/eu/persistent/orders", "pulsar.repl.us/west").unwrap();
        assert_eq!(key, "managed-ledgers/acme/eu/persistent/orders/pulsar.repl.us%2Fwest");
        assert_eq!(persistence_path("acme/orders").unwrap(), "acme/orders");
    }

    #[test]
    fn name_of_a_key_has_no_slash_and_is_the_same_for_the_same_topic() {
        let key = key_name("persistent://acme/eu/a/b").unwrap();
        assert_eq!(key, "acme%2Feu%2Fpersistent%2Fa%252Fb");
        assert_eq!(key_name("acme/eu/persistent/a%2Fb").unwrap(), key);
    }

    #[test]
    fn encoded_names_are_read_again() {
        for name in ["orders v2/é", "a+b%", "pulsar.repl.us/west", ""] {
            assert_eq!(decoded(&encoded(name)), name);
        }
        assert_eq!(decoded("%zz%4"), "%zz%4");
    }

    #[test]
    fn names_without_a_place_are_refused() {
        let bad = ["", "a//b", "/a", "persistent://acme/eu", "persistent:///eu/t", "other://a/b/c"];
        for bad in bad {
            assert!(persistence_path(bad).unwrap_err().to_string().contains(bad));
        }
        for bad in ["a/b\n", "persistent://acme/eu/or\0ders", "acme/\u{7f}/t"] {
            let refused = persistence_path(bad).unwrap_err().to_string();
            assert!(refused.contains(&format!("{bad:?}")), "{refused}");
        }
        let prefix = "persistent://acme/eu/";
        let name = |bytes: usize| format!("{prefix}{}", "x".repeat(bytes - prefix.len()));
        assert!(persistence_path(&name(NAME_BYTES_MAX)).is_ok());
        let refused = persistence_path(&name(NAME_BYTES_MAX + 1)).unwrap_err().to_string();
        assert!(refused.contains(prefix) && refused.contains("1025 bytes"), "{refused}");
        assert!(refused.contains("the limit is 1024") && refused.len() < 200, "{refused}");
        assert!(cursor_key("a", &name(NAME_BYTES_MAX + 1)).is_err());
        assert!(cursor_key("a", "").is_err());
        assert!(cursor_key("a", "c\td").is_err());
    }
}
