//! The programs from which the guides for Rust quote: they compile, their own tests pass, and the
//! pages quote them exactly.

mod evolved;
#[expect(dead_code, reason = "its `main` runs a node until it is told to stop")]
mod program;

const PROGRAM: &str = include_str!("own_aggregate/program.rs");
const EVOLVED: &str = include_str!("own_aggregate/evolved.rs");

/// Counts the page's code blocks that occur in `program`, ignoring indentation.
fn excerpts(page: &str, program: &str) -> usize {
    let unindented = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let program = unindented(program);
    page.split("```")
        .filter_map(|block| block.strip_prefix("rust,ignore\n"))
        .filter(|block| program.contains(&unindented(block)))
        .count()
}

#[test]
fn the_page_shows_the_program_that_is_tested() {
    let aggregates = include_str!("../../docs/aggregates.md");
    assert_eq!(excerpts(aggregates, PROGRAM), 4);
    let views = include_str!("../../docs/rust/views.md");
    assert_eq!(excerpts(views, PROGRAM), 1);
}

#[test]
fn the_page_about_evolution_shows_the_example_that_is_tested() {
    let page = include_str!("../../docs/evolution.md");
    assert_eq!(excerpts(page, EVOLVED), 2);
}
