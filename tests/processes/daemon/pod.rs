//! What a Kubernetes pod needs: a shard from its ordinal.

use std::fs;

use crate::{BINARY, Site, assert_ok, run, stderr};

#[test]
fn ordinal_that_names_no_shard_is_refused() {
    let site = Site::new();
    let file = site.beside("g.toml");
    let check = |config: &str, flags: &str| {
        fs::write(&file, config).unwrap();
        let command = ["run", "--check", "--config", file.to_str().unwrap()];
        run(&Vec::from_iter(command.into_iter().chain(flags.split(' '))))
    };
    let source = "source = 'pulsar://127.0.0.1:1?admin=http://127.0.0.1:1#west'\n";
    for ordinal in ["0", "2", "georepl-2", "west-7-east-0"] {
        assert_ok(&check(source, &format!("--shards 3 --ordinal {ordinal}")));
    }
    let both = "--shards 3 --ordinal 0";
    for (config, flags, cause) in [
        (source, "--shards 3 --ordinal georepl-3", "the ordinal 3 has no shard"),
        (source, "--shards 3 --ordinal 4294967295", "has no shard"),
        (source, "--shards 3 --ordinal georepl-5d7f-x2k", "a name such as georepl-0"),
        (source, "--shards 3 --ordinal=-1", "a number from 0"),
        (source, "--shards 3", "--ordinal"),
        (source, "--ordinal 0", "--shards"),
        (&format!("{source}shard = '1/3'"), both, "line 2: shard: --ordinal chooses"),
        (&format!("{source}[remote.backup]\nurl = 'backup'"), both, "cannot be sharded"),
        ("region = 'west'", both, "needs a Pulsar cluster"),
    ] {
        let output = check(config, flags);
        assert!(
            output.status.code() == Some(2) && stderr(&output).contains(cause),
            "{flags}: {output:?}"
        );
    }
}
