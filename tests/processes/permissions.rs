//! Only its owner can read a region, whatever the umask.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use georepl_tests::released;

use super::{BINARY, Site, assert_ok, lines, publish};

/// Runs a shell script in the site's directory, with the binary as `$0`.
fn run_without_umask(site: &Site, script: &str) {
    let script = format!("umask 0; {script}");
    let mut command = Command::new("sh");
    assert_ok(
        &command.args(["-ec", &script, BINARY]).current_dir(site.beside("")).output().unwrap(),
    );
}

/// The directory and its files, as far as the group or others have a permission. Follows links.
fn exposed(directory: &Path) -> Vec<PathBuf> {
    let files =
        fs::read_dir(directory).expect("it exists").map(|file| file.expect("it is listed").path());
    let is_exposed = |path: &PathBuf| fs::metadata(path).expect("it exists").mode() & 0o077 != 0;
    files.chain([directory.to_owned()]).filter(is_exposed).collect()
}

#[test]
fn new_region_its_copy_and_its_moved_bookie_are_private() {
    let site = Site::new();
    run_without_umask(
        &site,
        r#"echo one | "$0" publish --region new/west orders
           mkdir existing
           "$0" replicate --from new/west --to existing --all
           "$0" bookie move --region new/west west-bookie-2 --to disk
           rm new/west/region.json new/west/metadata.redb
           "$0" status --region new/west"#,
    );
    for directory in ["new/west", "existing", "disk"] {
        assert_eq!(exposed(&site.beside(directory)), [] as [PathBuf; 0]);
    }
}

#[test]
fn region_of_an_earlier_release_is_made_private_once() {
    let site = Site::new();
    fs::create_dir(site.beside("old")).unwrap();
    released::unpack("0.1.5/operated.tar.gz", &site.beside("old"));
    let west = site.beside("old/west");
    run_without_umask(&site, r#"chmod -R go+rX old; "$0" topic list --region old/west"#);
    assert_eq!(exposed(&west), [] as [PathBuf; 0]);

    fs::set_permissions(&west, PermissionsExt::from_mode(0o750)).unwrap();
    run_without_umask(&site, r#""$0" topic list --region old/west"#);
    assert_eq!(exposed(&west), [west.as_path()], "an operator's grant stays");
}

#[test]
fn file_that_root_creates_belongs_to_the_owner_of_the_region() {
    let site = Site::new();
    assert_ok(&publish(&site.west, &lines(0..1)));
    let (west, mirror) =
        (Path::new(&site.west), Path::new(&site.west).join("metadata-mirror.redb"));
    // Only root can give the directory away. For any other user, the owner is the same anyway.
    let _ = chown(west, Some(65534), None);
    fs::remove_file(&mirror).unwrap();
    assert_ok(&site.on_west(&["status"]));
    assert_eq!(fs::metadata(mirror).unwrap().uid(), fs::metadata(west).unwrap().uid());

    let disk = site.beside("disk");
    assert_ok(&site.on_west(&["bookie", "move", "west-bookie-2", "--to", disk.to_str().unwrap()]));
    assert_eq!(fs::metadata(disk).unwrap().uid(), fs::metadata(west).unwrap().uid());
}
