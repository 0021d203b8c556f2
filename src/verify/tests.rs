use phalanx_actors::format::group;
use phalanx_actors::format::record::{Draft, FLAG_GENERATED_KEY, Record, RecordHead};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::StreamName;
use phalanx_backup::new_directory::NewDirectory;
use phalanx_base::settings::Settings;

use super::*;

fn command(stream: &StreamName, time_us: i64) -> Draft {
    let head = RecordHead {
        stream: stream.as_str(),
        first_sequence: 1,
        event_count: 1,
        time_us,
        command: "Deposit",
        key: "k",
        fingerprint: [0; 16],
        flags: FLAG_GENERATED_KEY,
        traceparent: "",
    };
    Draft::new(&head, 1, &[""]).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_lacks_a_member_fails_verification() {
    let temporary = tempfile::tempdir().unwrap();
    let mut settings = Settings::default();
    settings.node.data_dir = temporary.path().join("node");
    (settings.cluster.bootstrap, settings.cluster.shards) = (true, 1);
    let [a, b] = ["p!a", "p!b"].map(|id| StreamName::new("account", id).unwrap());
    // An unrelated command takes the place of the transaction's second record.
    let drafts = [group::test_header(&a, 2, 1), command(&a, 1), command(&b, 2)];
    let mut directory = NewDirectory::create(&settings, &Layout::new(1)).unwrap();
    for (position, draft) in (1..).zip(drafts) {
        let record = Record::from_stored(draft.finish(position)).unwrap();
        directory.push(0, record).await.unwrap();
    }
    Box::pin(directory.finish(0.into())).await.unwrap();

    let (types, progress) = (TypeRegistry::default(), Progress::default());
    let data_dir = &settings.node.data_dir;
    let damage = verify(data_dir, &types, VerifyOptions::default(), &progress);
    let damage = damage.unwrap_err().to_string();
    assert!(damage.contains("transaction at position 1"), "{damage}");
}
