//! A node without peers or backup whose event shapes are only in the file `shapes`.

use std::fs;
use std::path::Path;

use harness::cluster::SOON;
use harness::node::NodeSetup;
use harness::{temp_dir, wait};
use phalanx_actors::format::codec::{self, ValueType};
use phalanx_base::util::files::replace_with_backup;

use super::builds::built_as;
use super::{EXIT_WITHIN, assert_refused, events, filled, history};

/// The file `format`: the version, the cluster's name, the node's id, the number of shards and the incarnation.
type Format = (u32, String, u64, u32, [u8; 16]);

fn read_format(data_dir: &Path) -> Format {
    let bytes = fs::read(data_dir.join("format")).unwrap();
    codec::unseal(ValueType::Format, &bytes).unwrap()
}

fn set_format(data_dir: &Path, version: u32) {
    let mut format = read_format(data_dir);
    format.0 = version;
    let bytes = codec::seal(ValueType::Format, 1, &format).unwrap();
    replace_with_backup(&data_dir.join("format"), &bytes).unwrap();
}

fn assert_shapes_stay_protected(format: u32) {
    let directory = temp_dir();
    let setup = filled(NodeSetup::new(directory.path()));
    let (data_dir, file) = (&setup.data_dir, setup.data_dir.join("shapes"));
    set_format(data_dir, format);
    assert_refused(built_as(&setup, "widened").spawn());

    let shapes = fs::read(&file).unwrap();
    replace_with_backup(&file, b"rubbish").unwrap();
    let mut node = built_as(&setup, "widened").spawn();
    let status = node.wait_end(EXIT_WITHIN);
    let log = node.log();
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    assert!(log.contains("The log has no copy of them"), "{log}");
    assert_eq!(read_format(data_dir).0, format, "a refused start raised it");

    replace_with_backup(&file, &shapes).unwrap();
    let mut node = built_as(&setup, "original").start();
    let log = wait::until("the node listens", SOON, || {
        Some(node.log()).filter(|log| log.contains("listening on"))
    });
    let (before, _) = log.split_once("listening on").unwrap();
    assert!(before.contains("recorded this binary's event shapes"));
    wait::until("the format is raised", SOON, || {
        (read_format(data_dir).0 == 6).then_some(())
    });
    node.stop();

    replace_with_backup(&file, b"rubbish").unwrap();
    assert_refused(built_as(&setup, "widened").spawn());
    let node = built_as(&setup, "original").start();
    assert_eq!(events(&mut node.client(), "c"), history());
}

#[test]
fn an_old_directory_moves_its_shapes_to_the_log_and_no_refused_start_raises_it() {
    assert_shapes_stay_protected(1);
}

/// A crash between raising the format and storing the record leaves this state.
#[test]
fn a_raised_directory_whose_log_lacks_the_shapes_still_needs_its_file() {
    assert_shapes_stay_protected(6);
}
