//! An application's tasks: their start, their failures and their end.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use phalanx_actors::layout::Layout;
use phalanx_backup::{Store, switch};
use phalanx_base::settings::StandbySettings;

use super::*;

#[test]
fn a_task_is_started_again_after_an_error_and_a_panic() {
    let (done, is_done) = mpsc::channel();
    let attempts = Arc::new(AtomicU32::new(0));
    let builder = program().task("flaky", move |client, _| {
        let (attempt, done) = (attempts.fetch_add(1, Ordering::Relaxed), done.clone());
        async move {
            assert_ne!(attempt, 0, "the first attempt panics");
            if attempt == 1 {
                return Err("the second attempt fails".into());
            }
            client.send::<Account>("a-1", open_account()).await?;
            done.send(attempt)?;
            Ok(())
        }
    });
    let node = TestNode::start(builder);

    assert_eq!(is_done.recv_timeout(SOON), Ok(2));

    // The task has ended for good, which drops its sender.
    let ended = is_done.recv_timeout(SOON);
    assert_eq!(ended, Err(mpsc::RecvTimeoutError::Disconnected));
    assert_eq!(failures(&node, "flaky", "panic"), Some(1));
    assert_eq!(failures(&node, "flaky", "error"), Some(1));
    assert_eq!(node.get("/livez").send().status, 200);
}

#[test]
fn a_task_may_send_commands_after_stop_and_one_that_ignores_it_is_cancelled() {
    let (step, steps) = mpsc::channel();
    let (begun, has_begun) = mpsc::channel();
    let builder = program()
        .task("polite", move |client, stop| {
            let step = step.clone();
            async move {
                step.send((stop.is_requested(), 0))?;
                stop.requested().await;
                let sent = client.send::<Account>("a-1", open_account()).await?;
                step.send((stop.is_requested(), sent.sequence_number()))?;
                Ok(())
            }
        })
        .task("deaf", move |_, _| {
            begun.send(()).unwrap();
            pending()
        });
    let node = TestNode::start_with(builder, |settings| settings.node.shutdown_grace_ms = 6000);
    assert_eq!(steps.recv_timeout(SOON), Ok((false, 0)));
    has_begun.recv_timeout(SOON).unwrap();

    drop(node);

    assert_eq!(steps.try_recv(), Ok((true, 1)));
    let other = TestNode::start(program());
    assert_eq!(failures(&other, "deaf", "timeout"), Some(1));
    assert_eq!(failures(&other, "polite", "timeout"), Some(0));
}

#[test]
fn a_seal_stops_the_running_tasks_and_an_unseal_starts_them_again() {
    let (step, steps) = mpsc::channel();
    let (begun, has_begun) = mpsc::channel();
    let (done, is_done) = mpsc::channel();
    let builder = program()
        .task("heeds-seal", move |_, stop| {
            let step = step.clone();
            async move {
                step.send(stop.is_requested())?;
                stop.requested().await;
                step.send(stop.is_requested())?;
                Ok(())
            }
        })
        .task("ignores-seal", move |_, stop| {
            begun.send(stop).unwrap();
            pending()
        })
        .task("precedes-seal", move |_, stop| {
            done.send(stop).unwrap();
            async { Ok(()) }
        });
    let backup = tempfile::tempdir().unwrap();
    let url = format!("file://{}", backup.path().display());
    let node = TestNode::start_with(builder, |settings| {
        settings.backup.url.clone_from(&url);
        settings.backup.interval_s = 1;
        settings.node.shutdown_grace_ms = 6000;
    });
    assert_eq!(steps.recv_timeout(SOON), Ok(false));
    let ignored = has_begun.recv_timeout(SOON).unwrap();
    let outliving = is_done.recv_timeout(SOON).unwrap();
    // The task's closure is dropped, so it cannot run again.
    let ended = is_done.recv_timeout(SOON).err();
    assert_eq!(ended, Some(mpsc::RecvTimeoutError::Disconnected));
    assert!(!outliving.is_requested());

    let standby = register_standby(&node, url);
    post_until_ok(&node, "/v1/cluster/seal", &json!({"standby": standby}));
    assert_eq!(steps.recv_timeout(SOON), Ok(true));
    assert_eq!(node.get("/readyz").send().status, 503);
    assert_eq!(steps.try_recv(), Err(mpsc::TryRecvError::Empty));

    post_until_ok(&node, "/v1/cluster/unseal", &json!({}));
    assert_eq!(steps.recv_timeout(SOON), Ok(false));
    assert!(ignored.is_requested());
    assert!(!has_begun.recv_timeout(SOON).unwrap().is_requested());
    assert_eq!(failures(&node, "ignores-seal", "timeout"), Some(1));
}

/// Returns the new standby's timeline.
pub(crate) fn register_standby(node: &TestNode, backup_url: String) -> u64 {
    let (mut settings, layout) = (StandbySettings::default(), Layout::new(1));
    settings.from = backup_url;
    node.block_on(Box::pin(async {
        let store = Store::open(&settings.store()).unwrap();
        let registered = Box::pin(switch::register(&store, &settings, &layout));
        registered.await.unwrap()
    }))
}

#[track_caller]
pub(crate) fn post_until_ok(node: &TestNode, path: &str, body: &Value) {
    let deadline = Instant::now() + SOON;
    loop {
        let response = node.request("POST", path).json(body).send();
        if response.status < 300 {
            return;
        }
        assert!(Instant::now() < deadline, "{path}: {}", response.body);
        std::thread::sleep(Duration::from_millis(50));
    }
}
