//! What the local clients of a daemon's listeners can get, and what they cannot take.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use georepl_tests::daemon::TOKEN;

use crate::Site;

const NOBODY: u32 = 65534;

#[test]
#[ignore = "needs tools: .ci/run"]
fn monitoring_on_loopback_needs_a_token_from_other_users_with_tools() {
    let site = Site::new();
    let west = site.daemon("west", "");
    let status = |user: u32, path: &str, flags: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-qs", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"]).args(flags);
        let output = curl.arg(format!("http://{}{path}", west.http().address)).uid(user).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let own = fs::metadata(site.beside("west")).unwrap().uid();
    assert_eq!(status(own, "/v1/topics", &[]), "200");
    // Only root can start a process as another user.
    if own == 0 {
        assert_eq!(status(NOBODY, "/v1/topics", &[]), "401");
        assert_eq!(status(NOBODY, "/v1/topics", &["--oauth2-bearer", TOKEN]), "200");
        assert_eq!(status(NOBODY, "/healthz", &[]), "200");
    }
}
