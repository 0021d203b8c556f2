// What the node serves. The program and its HTTP tests both start from here.

use phalanx::prelude::*;

use super::{GuestList, Guests, Lists};

/// Registers every aggregate and projection.
pub fn app() -> NodeBuilder {
    Node::builder()
        .aggregate::<GuestList>()
        .projection::<Lists>()
        .projection::<Guests>()
}
