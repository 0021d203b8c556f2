//! An order's state, commands, events and rejections.
//!
//! Invariant: names are part of the HTTP contract, and the stored bytes of events and state change only
//! together with their schema versions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of an order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderState {
    /// The customer.
    pub customer: String,
    /// The lines, in the order in which they were added.
    pub lines: Vec<OrderLine>,
    /// The order's status.
    pub status: OrderStatus,
    /// The total after the coupon, in cents.
    pub total_cents: i64,
    /// The coupon that reduces the total, if any.
    pub coupon: Option<Coupon>,
}

/// A product at a price.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderLine {
    /// The product.
    pub product: String,
    /// The quantity, above 0.
    pub quantity: i64,
    /// The unit price in cents, never negative.
    pub unit_price_cents: i64,
}

impl OrderLine {
    /// Whether this is the line of that product at that price.
    pub(super) fn holds(&self, product: &str, unit_price_cents: i64) -> bool {
        self.product == product && self.unit_price_cents == unit_price_cents
    }
}

/// A discount on the total.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Coupon {
    /// The coupon code.
    pub code: String,
    /// The discount in percent, 0 to 100.
    pub percent: u8,
}

/// The status of an order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OrderStatus {
    /// Open for changes.
    #[default]
    Created,
    /// Paid, not yet shipped.
    Paid,
    /// Shipped, not yet delivered.
    InTransit,
    /// Delivered to the customer.
    Delivered,
    /// Cancelled before shipping.
    Cancelled,
}

/// The commands of an order.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub enum OrderCommand {
    /// Creates an empty order.
    CreateOrder {
        /// The customer.
        customer: String,
    },
    /// Adds a quantity of a product.
    AddItem {
        /// The product.
        product: String,
        /// The quantity, above 0.
        quantity: i64,
        /// The unit price in cents, 0 or more.
        unit_price_cents: i64,
    },
    /// Removes all lines of a product.
    RemoveItem {
        /// The product.
        product: String,
    },
    /// Applies a discount, replacing any earlier coupon.
    ApplyCoupon {
        /// The coupon code.
        code: String,
        /// The discount in percent, 0 to 100.
        percent: i64,
    },
    /// Records that the total was paid.
    Pay {},
    /// Hands the order to the carrier.
    Ship {},
    /// Records the delivery.
    Deliver {},
    /// Cancels an order that has not been shipped.
    Cancel {
        /// The reason for the cancellation.
        reason: String,
    },
}

/// What happened to an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OrderEvent {
    /// The order was created.
    OrderCreated {
        /// The customer.
        customer: String,
    },
    /// A quantity of a product was added.
    ItemAdded {
        /// The product.
        product: String,
        /// The quantity added.
        quantity: i64,
        /// The unit price, in cents.
        unit_price_cents: i64,
    },
    /// A product was removed.
    ItemRemoved {
        /// The product.
        product: String,
    },
    /// A coupon was applied.
    CouponApplied {
        /// The coupon code.
        code: String,
        /// The discount in percent, 0 to 100.
        percent: u8,
    },
    /// The order was paid.
    OrderPaid {
        /// The amount paid, in cents: the total at that time.
        total_cents: i64,
    },
    /// The order was shipped.
    OrderShipped {},
    /// The order was delivered.
    OrderDelivered {},
    /// The order was cancelled.
    OrderCancelled {
        /// The reason for the cancellation.
        reason: String,
    },
}

/// Why an order rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum OrderRejection {
    /// The order does not exist.
    #[error("the order does not exist")]
    OrderNotFound,
    /// The order already exists.
    #[error("the order exists already")]
    OrderAlreadyExists,
    /// The order is paid or cancelled, and can no longer change.
    #[error("the order is no longer open")]
    OrderNotOpen,
    /// The order has no lines.
    #[error("the order has no items")]
    OrderEmpty,
    /// The order must be paid first.
    #[error("the order is not paid")]
    NotPaid,
    /// The order must be shipped first.
    #[error("the order is not shipped")]
    NotShipped,
    /// The order is already shipped.
    #[error("the order has been shipped already")]
    AlreadyShipped,
    /// The order is already delivered.
    #[error("the order has been delivered already")]
    AlreadyDelivered,
    /// A shipped order cannot be cancelled.
    #[error("the order has been shipped and cannot be cancelled")]
    TooLateToCancel,
    /// No line holds the product.
    #[error("the order does not contain this product")]
    ItemNotFound,
    /// A quantity is zero or negative.
    #[error("a quantity must be above zero")]
    QuantityNotPositive,
    /// A price is negative.
    #[error("a price must not be negative")]
    PriceNegative,
    /// A coupon's percent is not 0 to 100.
    #[error("a coupon takes off 0 to 100 percent")]
    CouponInvalid,
    /// A quantity or the sum of the lines would not fit into 64 bits.
    #[error(
        "the amount is too large: a quantity or the sum would exceed {}",
        i64::MAX
    )]
    AmountTooLarge,
}
