//! The project at the end of `docs/tutorial.md`, compiled into this binary so that its tests run without a build of
//! their own. `tests/deploy/tutorial.py record` writes the files from the page.

#[expect(unreachable_pub, reason = "it is the root of a library")]
#[path = "tutorial/lib.rs"]
mod guest_list;

#[expect(dead_code, reason = "its `main` runs a node until it is told to stop")]
mod server {
    use super::guest_list;
    include!("tutorial/main.rs");
}

mod domain {
    use super::guest_list;
    include!("tutorial/domain.rs");
}
