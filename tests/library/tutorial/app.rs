// What the node serves. The program and its HTTP tests both start from here.

use phalanx::prelude::*;

use super::{Evenings, GuestList, Guests, Invitations, Lists};

/// Registers every aggregate and projection.
pub fn app() -> NodeBuilder {
    Node::builder()
        .aggregate::<GuestList>()
        .projection::<Lists>()
        .projection::<Guests>()
        .projection::<Evenings>()
        .publication::<Invitations>()
}
