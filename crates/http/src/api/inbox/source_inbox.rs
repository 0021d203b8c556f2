//! Connects the node's sources to its inboxes. A source reports errors as the route would to an operator.

use std::sync::{Arc, Weak};

use phalanx_actors::replay::ports::BoxFuture;
use phalanx_inbox::{Explanation, MessageError, apply_batch};
use phalanx_outbox::{
    EarlyMessages, Holds, MessageOutcome, ShardPositions, SourceInbox, SourceMessage,
};

use super::context;
use crate::api::access::failures::screen_for_application;
use crate::api::app::App;
use crate::response::problem::Problem;

/// Lets the node's sources send their messages to the inboxes of `app`.
pub fn connect_sources(app: &Arc<App>) {
    if let Some(outbox) = &app.outbox {
        outbox
            .sources
            .connect(Box::new(AppInboxes(Arc::downgrade(app))));
    }
}

/// Gives the sources access to the app's inboxes. The reference is weak because the app owns the sources.
#[derive(Debug)]
struct AppInboxes(Weak<App>);

impl SourceInbox for AppInboxes {
    fn apply<'a>(
        &'a self,
        inbox: &'a str,
        messages: &'a [SourceMessage],
        holds: Holds,
        early: Option<&'a dyn EarlyMessages>,
    ) -> BoxFuture<'a, (Vec<MessageOutcome>, ShardPositions)> {
        Box::pin(async move {
            let Some(app) = self.0.upgrade() else {
                let outcome = MessageOutcome::Unavailable("the node is shutting down".to_owned());
                return (vec![outcome], ShardPositions::new());
            };
            let explain = |error| explain(&app, inbox, error);
            Box::pin(apply_batch(
                context(&app),
                &explain,
                inbox,
                messages,
                holds,
                early,
            ))
            .await
        })
    }
}

fn explain(app: &App, inbox: &str, error: MessageError) -> Explanation {
    let problem = match error {
        MessageError::InCommand { .. } => Problem::from(error),
        _ => Problem::from(error).involving([inbox]),
    };
    let problem = screen_for_application(app, problem);
    Explanation {
        code: problem.code().describe().name,
        detail: problem.detail().to_owned(),
    }
}
