//! What the parsers of settings accept and refuse.

mod postgres_urls;
mod protection;
