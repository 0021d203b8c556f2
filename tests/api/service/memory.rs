//! A node under the memory limit of a cgroup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::backup::Ran;
use harness::node::{NodeSetup, binary};
use harness::{measured, skipped, temp_dir};

use super::wait_log;
use crate::deploy::has_namespaces;

const LIMIT_BYTES: u64 = 256 << 20;

/// A child of the test's cgroup, removed on drop.
struct Cgroup(PathBuf);

impl Cgroup {
    /// `None` without root, or if cgroup v2 does not delegate the memory controller.
    fn limited() -> Option<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let path_after = |mark| Some(own.lines().find_map(|it| it.split_once(mark))?.1);
        let (parent, limit) = match path_after(":memory:/") {
            Some(path) => (format!("memory/{path}"), "memory.limit_in_bytes"),
            None => (path_after("0::/")?.to_owned(), "memory.max"),
        };
        let name = format!("phalanx-test-{}", std::process::id());
        let path = Path::new("/sys/fs/cgroup").join(parent).join(name);
        fs::create_dir(&path).ok()?;
        let group = Self(path);
        let limit = fs::canonicalize(group.0.join(limit)).ok()?;
        fs::write(limit, LIMIT_BYTES.to_string()).ok()?;
        Some(group)
    }

    fn holding(&self, setup: NodeSetup) -> NodeSetup {
        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        setup.wrapped_by(&["sh", "-c", script, self.0.to_str().unwrap()])
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).ok();
    }
}

#[test]
fn forty_thousand_accounts_fit_into_a_small_container() {
    let Some(cgroup) = Cgroup::limited() else {
        return skipped(
            "a small container",
            "no cgroup with a memory limit can be made",
        );
    };
    let directory = temp_dir();
    let mut node = cgroup.holding(NodeSetup::new(directory.path())).start();
    let mut bench = Command::new(binary());
    bench.args(["bench", &format!("http://{}", node.address), "--quiet"]);
    bench.args("--aggregates 40000 --warmup 0s --duration 1s --timeout 60s".split(' '));
    let ran = Ran::of(bench);

    assert_eq!(node.status(), None, "{}", node.log());
    ran.ok();
    let used = node.anonymous_bytes();
    measured("MiB for 40,000 accounts within 256", used >> 20);
    // On a machine with swap, a node that exceeds the limit survives.
    assert!(used < LIMIT_BYTES, "{used}");
    // Check directly that huge pages are off: with them, only some runs would exceed the limit.
    let status = fs::read_to_string(format!("/proc/{}/status", node.process())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
    wait_log(
        &mut node,
        "lowered to fit the cgroup's memory limit of 256 MiB",
    );
}

/// Fakes a container's cgroup v2 files, so it also runs on v1 hosts.
#[test]
fn defaults_shrink_and_a_size_that_is_set_stays_with_a_warning() {
    if !has_namespaces("the memory limit of cgroup v2") {
        return;
    }
    let script = format!(
        "mount -t tmpfs tmpfs /sys/fs/cgroup && echo {LIMIT_BYTES} >/sys/fs/cgroup/memory.max && exec \"$@\""
    );
    let wrapper = ["unshare", "--mount", "sh", "-c", &script, "sh"];
    let check = |variables: &[(&str, &str)]| {
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).args([binary(), "check-config"]);
        command.envs(variables.iter().copied());
        Ran::of(command)
    };
    let default = "journal.block_cache_bytes = 268435456";

    let fitted = check(&[]);
    fitted.fails(0, "lowered to fit the cgroup's memory limit of 256 MiB");
    assert!(
        !fitted.out.contains(default) && !fitted.err.contains("warning"),
        "{fitted:?}"
    );

    let (variable, value) = ("PHALANX__JOURNAL__BLOCK_CACHE_BYTES", "268435456");
    let warning = format!("lower or remove {default}");
    let set = check(&[(variable, value)]);
    set.fails(0, &warning);
    assert!(set.out.contains(default), "{set:?}");
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).wrapped_by(&wrapper);
    wait_log(&mut setup.variable(variable, value).start(), &warning);
}
