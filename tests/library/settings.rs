//! What the parsers of settings accept and refuse.

mod protection;
