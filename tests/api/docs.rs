//! The commands in the documentation do what it says.

mod export_page;
pub(crate) mod history_page;
mod modules_page;
mod readme;
mod reference;
mod shell_page;
mod sql_page;
mod standby_pages;
pub(crate) mod tour;
mod transactions_page;
mod tutorial;
mod tutorial_typescript;
