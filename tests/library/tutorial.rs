//! The project at the end of `docs/tutorial.md`, compiled into this binary so that its tests run without a build of
//! their own. `tests/deploy/tutorial.py record` writes the files from the page.

#[expect(unreachable_pub, reason = "it is the root of a library")]
#[expect(
    unexpected_cfgs,
    reason = "its feature `server` is that of the project"
)]
#[path = "tutorial/lib.rs"]
mod library;

/// The project's library with its feature `server`.
mod guest_list {
    pub(super) use self::app::app;
    pub(super) use super::library::*;

    #[expect(unreachable_pub, reason = "it is part of a library")]
    mod app {
        include!("tutorial/app.rs");
    }
}

#[expect(dead_code, reason = "its `main` runs a node until it is told to stop")]
mod server {
    use super::guest_list;
    include!("../../examples/guest-list/src/main.rs");
}

mod domain {
    use super::guest_list;
    include!("tutorial/domain.rs");
}
