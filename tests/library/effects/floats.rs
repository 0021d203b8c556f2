//! A float that JSON cannot hold is refused, and never becomes `None`.

use std::collections::BTreeMap;

use harness::wait;
use phalanx::client::Error;
use phalanx::prelude::*;
use phalanx_actors::projection::Value;

use super::SOON;

#[derive(Debug, Serialize, Deserialize)]
struct Calibrate {
    kg: Option<f64>,
}

impl Call for Calibrate {
    const NAME: &'static str = "calibrate";
    type Output = Option<f32>;
}

#[derive(Debug)]
struct Scale;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Step {
    Weigh { kg: Option<f64> },
    SendNan {},
    CallWithNan {},
    CallWithNone {},
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
enum Never {
    #[error("never")]
    Never,
}

impl Aggregate for Scale {
    const TYPE: &'static str = "scale";
    const DESCRIPTION: &'static str = "Passes floats on.";
    type State = ();
    type Command = Step;
    type Event = Step;
    type Rejection = Never;

    fn decide((): &(), step: Step, _: &Context<'_>) -> Result<Vec<Step>, Never> {
        Ok(vec![step])
    }

    fn evolve((): &mut (), _: &Step) {}

    fn effects((): &(), step: &Step, effects: &mut Effects<'_, Self>) {
        let kg = Some(f64::NAN);
        match step {
            Step::Weigh { .. } => {}
            Step::SendNan {} => {
                effects.send::<Self>("other", Step::Weigh { kg });
            }
            Step::CallWithNan {} => {
                effects.call(Calibrate { kg });
            }
            Step::CallWithNone {} => {
                effects.call(Calibrate { kg: None });
            }
        }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Reweigh {
    kg: Option<f64>,
}

impl Transaction for Reweigh {
    const NAME: &'static str = "Reweigh";
    type Rejection = Never;

    fn participants(&self, all: &mut Participants) {
        all.add::<Scale>("s");
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<Never>> {
        tx.send::<Scale>("s", Step::Weigh { kg: self.kg })?;
        Ok(())
    }
}

fn start() -> TestNode {
    let builder = Node::builder()
        .aggregate::<Scale>()
        .transaction::<Reweigh>();
    TestNode::start(builder.call(|_: Calibrate, _| async { Ok(Some(f32::INFINITY)) }))
}

#[track_caller]
fn assert_names(error: &impl ToString, cause: &str) {
    let text = error.to_string();
    assert!(text.contains(cause), "{text}");
}

#[tokio::test]
async fn the_typed_client_refuses_them() {
    let node = start();
    let client = node.client();
    let weigh = |kg: f64| client.send::<Scale>("s", Step::Weigh { kg: Some(kg) });
    for kg in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let error = Error::from(weigh(kg).await.unwrap_err());
        assert!(!error.may_be_applied());
        assert_names(&error, &format!("kg`, {kg} is not a finite number"));
    }
    let refused = client.transact(Reweigh { kg: Some(f64::NAN) }).await;
    assert_names(&Error::from(refused.unwrap_err()), "kg`, NaN is not");
    let unbound = client.sql::<Option<f64>>("select ?").bind(f64::NAN).await;
    assert_names(&unbound.unwrap_err(), "parameter 1 is NaN");
    assert_eq!(weigh(7.0).await.unwrap().sequence_number(), 1);
}

#[test]
fn effects_and_calls_refuse_them() {
    let node = start();
    for command in ["SendNan", "CallWithNan"] {
        let answer = node.command("scale", "s", command, "{}").send();
        assert_names(&answer.json()["detail"], "kg`, NaN is not a finite number");
    }
    let answer = node.command("scale", "s", "CallWithNone", "{}").send();
    assert_eq!(answer.json()["sequence_number"], 1);
    let reason = wait::until("the call is parked", SOON, || {
        let page = node.get("/v1/effects?state=parked").send().json();
        Some(page["effects"].get(0)?["reason"].clone())
    });
    assert_names(&reason, "inf is not a finite number");
}

#[test]
fn a_json_column_refuses_them_at_any_depth() {
    let nested = |kg: f64| BTreeMap::from([("parts", vec![(u128::MAX, Some(kg))])]);
    assert!(Value::json(&nested(0.5)).is_ok());
    let error = Value::json(&nested(f64::NAN)).unwrap_err();
    assert_names(&format!("{error:?}"), "NaN is not a finite number");
}
