//! `replicate --restore` and `--forward`.

use super::site::{Site, assert_ok};
use super::{assert_refused, run, words};

/// Returns the standard error.
fn replicate(from: &str, to: &str, options: &[&str]) -> String {
    let output = run(&[&["replicate", "--from", from, "--to", to, "--all"], options].concat());
    assert_ok(&output);
    words(&output).1
}

#[test]
fn a_run_that_filters_everything_names_the_options_and_restore_refills_a_lost_region() {
    let site = Site::new();
    let (west, east) = (&site.west, &site.east);
    site.publish(&["a", "b"]);
    assert!(!replicate(west, east, &[]).contains("--restore"));
    std::fs::remove_dir_all(west).unwrap();

    let filtered = replicate(east, west, &[]);
    assert!(filtered.contains("--restore") && filtered.contains("--forward"), "{filtered}");
    replicate(east, west, &["--restore"]);
    site.publish(&["c"]);
    assert_eq!(site.replicate()["published"], 1);
    replicate(east, west, &[]);
    assert_eq!([west, east].map(|region| Site::consumed(region)), [["a", "b", "c"]; 2]);

    let north = east.replace("east", "north");
    replicate(east, &north, &["--forward"]);
    assert_eq!(Site::consumed(&north), ["a", "b", "c"]);
    replicate(east, &north, &[]);
    site.publish(&["d"]);
    site.replicate();
    assert!(words(&run(&["why", "--region", east])).0.contains(" --forward"));
    assert_refused(
        &run(&["replicate", "--from", east, "--to", &north, "--all"]),
        1,
        "add --forward",
    );
    replicate(east, &north, &["--forward"]);
    assert_eq!(Site::consumed(&north), ["a", "b", "c", "d"]);
    replicate(east, west, &["--restore", "--forward"]);

    std::fs::remove_dir_all(&north).unwrap();
    assert_refused(
        &run(&["replicate", "--from", east, "--to", &north, "--all", "--forward"]),
        1,
        "georepl resend",
    );
    assert_ok(&run(&["resend", "--region", east, "--remote", "north", "--yes"]));
    replicate(east, &north, &["--forward"]);
    assert_eq!(Site::consumed(&north), ["a", "b", "c", "d"]);
    let follow = ["replicate", "--from", east, "--to", west, "--all", "--restore", "--follow"];
    assert_refused(&run(&follow), 2, "--follow");
}
