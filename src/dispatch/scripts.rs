//! The node's script cache. A new leader knows no scripts, so each batch loads the ones that it needs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sterna_core::evaluation::{CommandBatch, Reply, Statement};
use sterna_evaluator::{ScriptTexts, ScriptUse, is_allowed};

use crate::COMMAND_BYTES_MAX;

/// The maximum number of scripts that one batch loads or looks up.
const SCRIPTS_MAX: usize = 256;

/// The sources of the scripts that this node has seen.
#[derive(Debug, Default)]
pub struct Scripts(Mutex<ScriptTexts>);

/// Describes the `SCRIPT` statements that were added to a batch.
#[derive(Debug, Default)]
pub(crate) struct ScriptStatements {
    /// The number of `SCRIPT LOAD` statements before the client's.
    loads: usize,
    /// The number of the client's statements.
    statements: usize,
    /// One for each lookup after the client's statements: the script's source, if the client sent it.
    lookups: Vec<Option<Bytes>>,
    has_flush: bool,
}

impl Scripts {
    /// Adds statements that load cached scripts, and that look up the others at the leader. `None` if the batch uses no scripts.
    pub(crate) fn add_statements(&self, batch: &mut CommandBatch) -> Option<ScriptStatements> {
        let commands = batch.statements.iter().flat_map(|it| &it.commands);
        let mut uses = commands.filter_map(|one| ScriptUse::of(one)).peekable();
        uses.peek()?;
        let mut injected = ScriptStatements::default();
        let mut texts = self.texts();
        let mut free_bytes = COMMAND_BYTES_MAX.saturating_sub(batch.size());
        let (mut before, mut after, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        for used in uses {
            let computed;
            let (shas, sent) = match used {
                ScriptUse::Load(text) | ScriptUse::Eval(text) => {
                    computed = [texts.sha(text)];
                    (&computed[..], Some(text))
                }
                ScriptUse::Run(sha) => (std::slice::from_ref(sha), None),
                ScriptUse::Exists(shas) => (shas, None),
                ScriptUse::Flush
                    if !is_allowed(&batch.access, &["SCRIPT".into(), "FLUSH".into()]) =>
                {
                    continue;
                }
                ScriptUse::Flush => {
                    injected.has_flush = true;
                    seen.clear();
                    continue;
                }
            };
            for sha in shas {
                if before.len() + after.len() >= SCRIPTS_MAX || !seen.insert(sha.clone()) {
                    continue;
                }
                match texts.text(sha).filter(|_| !injected.has_flush) {
                    Some(text) if sent.is_none() && text.len() <= free_bytes => {
                        free_bytes -= text.len();
                        before.push(statement("LOAD", text));
                    }
                    Some(_) => {}
                    None => {
                        after.push(statement(sent.map_or("SHOW", |_| "EXISTS"), sha.clone()));
                        injected.lookups.push(sent.cloned());
                    }
                }
            }
        }
        drop(texts);
        (injected.loads, injected.statements) = (before.len(), batch.statements.len());
        if before.len() + after.len() > 0 {
            before.extend_from_slice(&batch.statements);
            before.append(&mut after);
            batch.statements = Arc::from(before);
        }
        Some(injected)
    }

    /// Updates the cache from the replies to the added statements, and returns the replies to the client's statements.
    pub(crate) fn take_replies(
        &self,
        injected: ScriptStatements,
        mut replies: Vec<Reply>,
    ) -> Vec<Reply> {
        if injected.has_flush {
            *self.texts() = ScriptTexts::default();
        }
        replies.drain(..injected.loads.min(replies.len()));
        if injected.lookups.is_empty() {
            return replies;
        }
        let answers = replies.split_off(injected.statements.min(replies.len()));
        for lookup in injected.lookups.into_iter().zip(answers) {
            match lookup {
                (Some(text), Reply::Array(exists)) if exists == [Reply::ONE] => {
                    self.texts().add(&text);
                }
                (None, Reply::Bulk(text)) => drop(self.texts().add(&text)),
                _ => {}
            }
        }
        replies
    }

    /// Whether a statement may publish a message. A script that this node does not know yet may do anything.
    pub(crate) fn may_publish(&self, statement: &Statement) -> bool {
        statement
            .commands
            .iter()
            .any(|command| match ScriptUse::of(command) {
                // The text of `EVAL` is among the arguments, and some scripts get the name of the command as one.
                Some(ScriptUse::Eval(_)) => command.iter().any(mentions_publish),
                Some(ScriptUse::Run(sha)) => {
                    let text = self.texts().text(sha);
                    text.as_ref().is_none_or(mentions_publish)
                        || command.iter().any(mentions_publish)
                }
                Some(ScriptUse::Load(_) | ScriptUse::Exists(_) | ScriptUse::Flush) | None => {
                    command.first().is_some_and(mentions_publish)
                }
            })
    }

    fn texts(&self) -> MutexGuard<'_, ScriptTexts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn mentions_publish(text: &Bytes) -> bool {
    const WORD: &[u8] = b"publish";
    text.windows(WORD.len())
        .any(|it| it.eq_ignore_ascii_case(WORD))
}

fn statement(subcommand: &'static str, argument: Bytes) -> Statement {
    Statement {
        database: 0,
        watched: None,
        commands: vec![vec!["SCRIPT".into(), subcommand.into(), argument]],
    }
}
