//! Validation of the configuration file.

use std::path::Path;
use std::time::Duration;

use super::*;
use crate::config::file::Config;

const MINIMAL: &str = r#"region = "data/west"
[http]
listen = "127.0.0.1:7680"
[remote.east]
url = "georepl://127.0.0.1:7650"
[[rule]]
match = "persistent://public/default/*"
to = ["east"]
"#;

fn load(text: impl AsRef<[u8]>) -> Result<Settings, String> {
    let config = Config::parse(Path::new("g.toml"), text.as_ref());
    config.and_then(Settings::new).map_err(|error| error.to_string())
}

#[test]
fn editors_variants_mean_the_same() {
    let crlf = MINIMAL.replace('\n', "\r\n");
    for text in [MINIMAL, &crlf, &format!("\u{feff}{crlf}"), MINIMAL.trim_end()] {
        let Settings { config, http, listener, .. } = load(text).unwrap();
        assert_eq!(config.region.0.to_string(), "data/west");
        assert_eq!((http.unwrap().0.port(), listener.is_none()), (7680, true));
        assert_eq!(config.rules[0].to.0, ["east"]);
        let error = load(text.replace("[\"east\"]", "7")).err().unwrap();
        assert!(error.starts_with("g.toml, line 8: rule[1].to: "), "{error}");
    }
    let utf16: Vec<_> = MINIMAL.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(
        load(utf16).err().unwrap(),
        "g.toml: the file is UTF-16 or binary; save it as UTF-8"
    );
    let latin1 = load(b"region = 'a'\n# Z\xfcrich\n").err().unwrap();
    assert!(latin1.starts_with("g.toml, line 2: invalid UTF-8"), "{latin1}");
}

#[tokio::test]
async fn remote_with_the_name_of_a_renamed_region_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = ["east", "north"].map(|name| directory.path().join(name));
    georepl::Region::open(&old).await.unwrap().close().await.unwrap();
    std::fs::rename(old, &new).unwrap();
    let text = MINIMAL.replace("data/west", new.to_str().unwrap());
    let error = load(&text).err().unwrap();
    assert!(error.contains("remote.east: the region has this name too"), "{error}");
    assert!(load(text.replace("east", "north")).is_ok());
}

#[test]
fn error_names_key_and_line_and_never_a_secret() {
    let mut wrong = Vec::new();
    for (line, inserted, expected) in [
        (2, "regoin = 's3cret'", "line 2: regoin: unknown key; expected one of `region`, "),
        (2, "region = 'again'", "line 2: region: duplicate key"),
        (2, "shutdown_timeout = 30", "line 2: shutdown_timeout: expected a duration"),
        (2, "shutdown_timeout = '0s'", "line 2: shutdown_timeout: expected a duration"),
        (2, "log.level = 'inof'", "line 2: log.level: expected off, error, "),
        (2, "log = { format = 's3cret' }", "line 2: log.format: expected `text` or `json`"),
        (2, "limits = 's3cret'", "line 2: limits: expected a table"),
        (2, "limits.memory = '10Mb'", "line 2: limits.memory: expected a positive size"),
        (3, "token = 's3cret'", "line 3: http.token: expected \"file:PATH\" or \"env:NAME\""),
        (3, "token = s3cret", "line 3: token: "),
        (3, "token = 'file:/no/such'", "line 3: http.token: cannot read the token from /no/such"),
        (3, "token = 'file:/dev/null'", "line 3: http.token: the token is empty"),
        (3, "max_body_size = '1GiB'", "line 3: http.max_body_size: expected at most 128 MiB"),
        (5, "create_topics = true", "line 5: remote.east.create_topics: it needs a Pulsar"),
        (5, "window_entries = 0", "line 5: remote.east.window_entries: expected a whole number, 1"),
        (9, "ttl = 'soon'", "line 9: rule[1].ttl: expected a duration"),
        (9, "start = 'soon'", "line 9: rule[1].start: expected \"earliest\""),
        (9, "except = ['a', 1]", "line 9: rule[1].except: expected a string"),
        (9, "[[rule]]\nmatch = '*'", "line 9: rule[2]: missing key `to`"),
        (9, "[[rule]]\nmatch = ''\nto = 'east'", "line 10: rule[2].match: expected a pattern"),
        (9, "[[rule]]\nmatch = '*'\nto = []", "line 11: rule[2].to: expected the name"),
        (9, "[[rule]]\nmatch = '*'\nto = 'est'", "line 11: rule[2].to: unknown remote est"),
        (9, "[[rule]]\nmatch = '*'\nto = 'a://b?s3cret'", "line 11: rule[2].to: expected the NAME"),
        (
            5,
            "bytes_per_second = '80mb/s'",
            "line 5: remote.east.bytes_per_second: expected a positive",
        ),
        (3, "cert = 'env:C'", "line 2: http.key: missing"),
        (9, "start = 2025-01-31", "line 9: rule[1].start: expected \"earliest\""),
        (9, "[retention]\nsize = 512", "line 10: retention.size: expected a limit with its unit"),
        (9, "[[retention.rule]]\nmatch = '*'", "line 9: retention.rule[1]: set time or size"),
        (9, "[[retention.rule]]\nmatch = 'a/b'\ntime = '1d'", "line 10: retention.rule[1].match: "),
        (
            9,
            "[listener]\nlisten = '0.0.0.0:7680'\nallow_plaintext = true\nallow.a = '*'",
            "line 10: listener.listen: http.listen has",
        ),
        (
            9,
            "[[retention.rule]]\nmatch = 'audit'\ntime = '1d'",
            "line 10: retention.rule[1].match: ",
        ),
        (
            9,
            "[[retention.rule]]\nmatch = '/a/*'\ntime = '1d'",
            "line 10: retention.rule[1].match: ",
        ),
        (
            9,
            "[[retention.rule]]\nmatch = ['*', 'a/*']\nsize = '1GB'",
            "line 10: retention.rule[1].match: ",
        ),
        (9, "[remote.north]", "line 9: remote.north: missing key `url`"),
        (9, "[remote.west]\nurl = 'w'", "line 9: remote.west: the region has this name too"),
        (9, "[remote.'a b']\nurl = 'w'", "line 9: remote.a b: a cluster name consists of"),
        (9, "[remote.n]\nurl = 'host:7650'", "line 10: remote.n.url: expected an address"),
        (9, "[remote.n]\nurl = 'pulsar://h?token=s3cret'", "line 10: remote.n.url: token in the"),
        (9, "[remote.n]\nurl = 'pulsar://h#m'", "line 10: remote.n.url: the address names"),
        (9, "[listener]\nlisten = 7650", "line 10: listener.listen: expected an IP address"),
        (
            9,
            "[listener]\nlisten = 'localhost:7680'\nallow_plaintext = true\nallow.a = '*'",
            "line 10: listener.listen: http.listen has",
        ),
        (9, "[listener]\nlisten = '0.0.0.0:1'", "line 9: listener: without TLS, any client"),
        (9, "[listener]\nlisten = '[::1]:1'", "line 9: listener: without TLS, any client"),
        (
            9,
            "[listener]\nlisten = '[::1]:1'\nallow_plaintext = true",
            "line 9: listener: [::1]:1 needs an allow list",
        ),
        (9, "[listener]\nlisten = '[::1]:1'\nkey = 'env:K'", "line 9: listener.ca: missing"),
    ] {
        let mut lines: Vec<_> = MINIMAL.lines().collect();
        lines.insert(line - 1, inserted);
        let error = load(lines.join("\n")).err().unwrap_or_default();
        if !error.starts_with(&format!("g.toml, {expected}")) || error.contains("s3cret") {
            wrong.push(format!("{inserted}: {error}"));
        }
    }
    assert_eq!(wrong, [""; 0]);
    assert_eq!(load("[log]").err().unwrap(), "g.toml: missing key `region`");
    let single = load(MINIMAL.replace("[[rule]]", "[rule]")).err().unwrap();
    assert_eq!(single, "g.toml, line 6: rule: expected a list; write each rule as [[rule]]");
}

#[test]
fn http_beyond_loopback_needs_a_long_token_and_tls_or_the_flag() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let exposed = "region = 'w'\n[http]\nlisten = '0.0.0.0:7680'\n";
    assert!(load(exposed).err().unwrap().contains("line 3: http.listen: an address beyond"));
    let with_token = format!("{exposed}monitor_token = 'file:{}'", file.path().display());
    std::fs::write(&file, "short").unwrap();
    assert!(load(&with_token).err().unwrap().contains("needs 16 characters"));
    std::fs::write(&file, "sixteen-letters.").unwrap();
    let refusal = load(&with_token).err().unwrap();
    assert!(refusal.contains("line 3: http.listen: 0.0.0.0:7680 is not a loopback"), "{refusal}");
    assert!(refusal.contains("http.cert and http.key, or http.allow_plaintext"), "{refusal}");
    assert!(load(format!("{with_token}\nallow_plaintext = true")).is_ok());
    assert!(load(with_token.replace("0.0.0.0", "[::1]")).is_ok());

    let identity = tempfile::NamedTempFile::new().unwrap();
    let (cert, key) = georepl_tests::certificates::Authority::new().issue(&["west"]);
    std::fs::write(&identity, cert + &key).unwrap();
    let path = identity.path().display();
    assert!(load(format!("{with_token}\ncert = 'file:{path}'\nkey = 'file:{path}'")).is_ok());
}

#[test]
fn address_that_would_expose_a_secret_is_refused_with_its_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "user:s3cret").unwrap();
    let source = "source = 'pulsar://localhost?admin=http://localhost#west'\n";
    for (key, text) in [
        ("source", "source = 'pulsar://w?admin=https://w&token=FILE#west'"),
        ("remote.east.url", "region = 'w'\nremote.east.url = 'pulsar://e?token=FILE'"),
        ("region", "region = 'zk://z/ledgers?login=FILE#west'"),
        ("remote.east", "region = 'w'\nremote.east.url = 'zk://z/ledgers?login=FILE'"),
        ("from_bookies", &format!("{source}from_bookies = 'zk://z/ledgers?login=FILE'")),
    ] {
        let check = |options: &str| {
            let text = text.replace("FILE", &format!("file:{}{options}", file.path().display()));
            check::warnings(&load(text)?).map_err(|error| error.to_string())
        };
        let refusal = check("").unwrap_err();
        assert!(refusal.contains(&format!(": {key}: ")), "{refusal}");
        assert!(refusal.contains("allow-plaintext=true"), "{refusal}");
        assert_eq!(check("&allow-plaintext=true"), Ok(vec![]), "{key}");
    }
}

#[test]
fn units_are_applied() {
    let text = "region = 'w'\nshutdown_timeout = '1m 30s'\nlimits.memory = '1.5 GiB'\n\
                [listener]\nlisten = '127.0.0.1:0'\nmax_frame_size = '6MB'\nmax_topics = 7\n\
                allow_plaintext = true\nallow.a = '*'";
    let settings = load(text).unwrap();
    assert_eq!(settings.shutdown_timeout(), Duration::from_secs(90));
    assert_eq!(settings.memory_bytes(), 3 << 29);
    let limits = settings.listener.unwrap().limits;
    assert_eq!((limits.frame_bytes, limits.topics), (6_000_000, 7));
}

#[test]
fn common_spellings_are_read() {
    let text = MINIMAL.replace("georepl://", "GEOREPL://")
        + "start = 2025-01-31 13:00:00+01:00\nbytes_per_second = '80MiB/s'\n[limits]\nmemory = '512mb'";
    let settings = load(text).unwrap();
    let (rule, noon) = (&settings.config.rules[0], "2025-01-31T12:00:00Z".parse().unwrap());
    assert_eq!(rule.start.unwrap().0, noon);
    assert_eq!(
        (rule.bytes_per_second.unwrap().bytes().get(), settings.memory_bytes()),
        (80 << 20, 512_000_000)
    );
}

#[test]
fn check_refuses_what_cannot_work() {
    let (directory, authority) =
        (tempfile::tempdir().unwrap(), georepl_tests::certificates::Authority::new());
    let at = directory.path().display();
    std::fs::write(format!("{at}/ca"), authority.pem()).unwrap();
    let check = |region: &str, (cert, key): (String, String)| {
        std::fs::write(format!("{at}/own"), cert + &key).unwrap();
        let files = format!("ca=file:{at}/ca&cert=file:{at}/own&key=file:{at}/own");
        let text = format!(
            "region = '{at}/{region}'\nremote.east.url = 'georepl+tls://localhost?{files}'"
        );
        format!("{:?}", check::warnings(&load(text).unwrap()).map_err(|it| it.to_string()))
    };
    for (region, identity, expected) in [
        ("west", authority.issue(&["west"]), "Ok([])"),
        ("west", authority.issue(&["urn:georepl:west"]), "Ok([])"),
        ("west", authority.issue(&["north"]), "remote.east.cert: the certificate is for [north]"),
        ("west", authority.issue_expired(&["west"]), "remote.east.cert: the certificate expired"),
        ("us west", authority.issue(&["west"]), "region: invalid region name"),
        ("ca/west", authority.issue(&["west"]), "is a file"),
    ] {
        let found = check(region, identity);
        assert!(found.contains(expected), "{found}");
    }
}

proptest::proptest! {
    #[test]
    fn arbitrary_edits_never_panic(at in 0..MINIMAL.len(), removed in 0..9usize, text in "[\\PC\n\r]{0,6}") {
        let mut edited = MINIMAL.to_owned();
        edited.replace_range(at..MINIMAL.len().min(at + removed), &text);
        let error = load(edited).err();
        proptest::prop_assert!(error.iter().all(|error| error.starts_with("g.toml")), "{error:?}");
    }
}
