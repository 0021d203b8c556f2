//! An aggregate that makes calls, for the tests on one node and on three.

use phalanx::prelude::*;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Charge {
    pub(super) cents: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Receipt {
    pub(super) id: String,
}

impl Call for Charge {
    const NAME: &'static str = "charge";
    type Output = Receipt;
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Mail {}

impl Call for Mail {
    const NAME: &'static str = "mail";
    type Output = ();
}

#[derive(Debug)]
pub(super) struct Cart;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) enum Step {
    Pay {
        cents: u64,
    },
    Paid {
        receipt: Receipt,
    },
    Declined {
        why: String,
    },
    /// Makes another call, and sends a command.
    Greet {},
    Greeted {},
    /// Asks for the receipt in a field that cannot hold it.
    Mistake {},
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
pub(super) enum Never {
    #[error("never")]
    #[expect(dead_code, reason = "an aggregate needs a rejection")]
    Never,
}

impl Aggregate for Cart {
    const TYPE: &'static str = "cart";
    const DESCRIPTION: &'static str = "Is paid by a call.";
    type State = ();
    type Command = Step;
    type Event = Step;
    type Rejection = Never;

    fn decide((): &(), step: Step, _: &Context<'_>) -> Result<Vec<Step>, Never> {
        Ok(vec![step])
    }

    fn evolve((): &mut (), _: &Step) {}

    fn effects((): &(), step: &Step, effects: &mut Effects<'_, Self>) {
        let (receipt, why) = (Receipt::default(), String::new());
        match step {
            Step::Pay { cents } => {
                effects
                    .call(Charge { cents: *cents })
                    .public_replies()
                    .done_with(Step::Paid { receipt }, "receipt")
                    .rejected_with(Step::Declined { why }, "why");
            }
            Step::Greet {} => {
                effects
                    .call(Mail {})
                    .public_replies()
                    .done(Step::Greeted {});
                effects.send::<Self>("neighbour", Step::Greeted {});
            }
            Step::Mistake {} => {
                let charge = effects.call(Charge { cents: 1 });
                charge.done_with(Step::Declined { why }, "why");
            }
            Step::Paid { .. } | Step::Declined { .. } | Step::Greeted {} => {}
        }
    }
}
