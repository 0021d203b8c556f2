//! `docs/operations/growing.md` and `docs/backup/standby.md`: their commands, typed into one shell, give what the
//! pages show.

use harness::temp_dir;

use crate::docs::shell_page::follow;

/// Prefixes of the commands to repeat until the standby has caught up.
const REPEATED: [&str; 2] = ["phalanx standby status", "curl $STANDBY/v1/views/"];

#[test]
fn one_shard_grows_to_eight() {
    let page = include_str!("../../../docs/operations/growing.md");
    follow(page, temp_dir().path(), &[], 3);
}

#[test]
fn a_standby_takes_over_from_a_lost_source() {
    let page = include_str!("../../../docs/backup/standby.md");
    follow(page, temp_dir().path(), &REPEATED, 5);
}
