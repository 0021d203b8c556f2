//! The steps before a command is decided: deduplication, timer checks and, for a module's aggregate, waiting
//! for a JavaScript engine.

use std::sync::Arc;

use super::{Live, holds};
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::runtime::actor::erased::Tombstone;
use crate::runtime::actor::lookup::Stored;
use crate::runtime::actor::message::{CommandMessage, Instruction};
use crate::runtime::actor::request::circumstances;
use crate::runtime::actor::timers::is_early;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::shard_term::ShardTerm;

impl Live {
    /// Decides a command, appends its events, and hands the reply to the sequencer. After an erasure, returns the
    /// tombstone; the caller must drop the state.
    pub(in crate::runtime::actor) fn command(
        &mut self,
        stream: &StreamName,
        shard_term: &ShardTerm,
        metrics: &CommandMetrics,
        message: Box<CommandMessage>,
        stored: &Stored,
    ) -> Result<Option<Tombstone>, String> {
        let Some(message) = self.unanswered(stream, shard_term, metrics, message, stored) else {
            return Ok(None);
        };
        let now_us = self.now_us(shard_term);
        self.decide_and_store(stream, shard_term, metrics, *message, stored, now_us)
    }

    /// Like [`Self::command`], but for a module's aggregate, which must wait for a JavaScript engine. Nothing changes
    /// until that wait ends, so cancellation is safe.
    pub(in crate::runtime::actor) async fn module_command(
        &mut self,
        stream: &StreamName,
        shard_term: &ShardTerm,
        metrics: &CommandMetrics,
        message: Box<CommandMessage>,
        stored: &Stored,
    ) -> Result<Option<Tombstone>, String> {
        let Some(mut message) = self.unanswered(stream, shard_term, metrics, message, stored)
        else {
            return Ok(None);
        };
        let (revisions, now_us) = (&shard_term.services().revisions, self.now_us(shard_term));
        let _turn = match &mut message.command {
            Instruction::Decide(command) if holds(message.precondition, self.folded.sequence) => {
                let origin = message.origin.as_deref().map(circumstances);
                let context = self.context(stream, origin.unwrap_or_default(), now_us);
                self.rules
                    .prepare(&self.folded.state, command, &context, revisions)
                    .await
            }
            Instruction::Erase => revisions.turn().await,
            Instruction::Decide(_) | Instruction::Answer(_) => None,
        };
        self.decide_and_store(stream, shard_term, metrics, *message, stored, now_us)
    }

    /// Answers the command if it is a retry, or comes from a timer that was replaced or is not yet due. Otherwise
    /// returns it, to be decided.
    fn unanswered(
        &self,
        stream: &StreamName,
        shard_term: &ShardTerm,
        metrics: &CommandMetrics,
        message: Box<CommandMessage>,
        stored: &Stored,
    ) -> Option<Box<CommandMessage>> {
        let message = self.keys.answer_duplicate(
            &*self.rules,
            stream,
            shard_term,
            metrics,
            message,
            &stored.records,
        )?;
        let timer = message.key.timer();
        let answer = match timer.map(|(_, id)| stored.timer == Some((id.sequence, id.number))) {
            // A timer arrives early if a deposed leader with a fast clock sent it, or if the clock has since been set
            // back.
            Some(true) if is_early(shard_term, &message.key) => {
                let reason = "the timer is not due yet according to the shard leader's clock";
                Answer::Failed(Failure::new(FailureKind::NotReady, reason))
            }
            None | Some(true) => return Some(message),
            // The timer was replaced, so drop its command. No receipt needs to be stored, because a replaced timer
            // never becomes current again.
            Some(false) => Answer::Accepted(self.accepted(stream, shard_term, Arc::new([]))),
        };
        let sequencer = shard_term.sequencer();
        sequencer.answer_after(self.ticket, answer, message.reply);
        None
    }
}
