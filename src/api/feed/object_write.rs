//! Writes lines to keyspaces for Redis clients, as commands.

use bytes::Bytes;
use sterna_core::evaluation::{Program, Step};
use sterna_core::{Consistency, Feature};
use sterna_evaluator::commands_of;
use sterna_wire::line::{Change, Content, Deletion};

use crate::api::error::{Error, ErrorKind};
use crate::api::node_handle::NodeHandle;
use crate::api::objects::Answer;
use crate::api::operations::Api;
use crate::api::request::RequestContext;

use super::write::{IndexedLine, Outcomes};

/// A program gets no further lines after so many commands, or bytes.
const COMMANDS_FULL: usize = 500;
/// See [`COMMANDS_FULL`].
const BYTES_FULL: usize = 2 << 20;

impl<N: NodeHandle> Api<N> {
    /// Writes lines in their order, some with each program.
    pub(super) async fn write_object_lines(
        &self,
        lines: Vec<IndexedLine>,
        request: &RequestContext<'_>,
    ) -> Outcomes {
        let mut outcomes = Outcomes::new();
        let (mut steps, mut owners, mut bytes) = (Vec::new(), Vec::new(), 0);
        let now = self.node.now();
        let has_origins = Feature::StreamOrigins.is_in(self.node.revision().level);
        for (index, mut line) in lines {
            if let Change::Put {
                content: Content::Entry(id, _),
                ..
            }
            | Change::Delete(Deletion::Entry(id)) = &mut line.change
                && !has_origins
            {
                id.origin = None;
            }
            let commands = match commands_of(&line, now) {
                Ok(commands) => commands,
                Err(error) => {
                    outcomes.insert(index, Err(error.into()));
                    continue;
                }
            };
            for command in commands {
                bytes += command.iter().map(Bytes::len).sum::<usize>();
                owners.push((index, matches!(line.change, Change::Delete(_))));
                steps.push(Step {
                    database: line.database,
                    watched: None,
                    commands: vec![command],
                });
            }
            if steps.len() >= COMMANDS_FULL || bytes >= BYTES_FULL {
                bytes = 0;
                let (steps, owners) = (std::mem::take(&mut steps), std::mem::take(&mut owners));
                self.write_steps(steps, owners, request, &mut outcomes)
                    .await;
            }
        }
        self.write_steps(steps, owners, request, &mut outcomes)
            .await;
        outcomes
    }

    /// `owners` has the line of each step, and whether it deletes something.
    async fn write_steps(
        &self,
        steps: Vec<Step>,
        owners: Vec<(usize, bool)>,
        request: &RequestContext<'_>,
        outcomes: &mut Outcomes,
    ) {
        if steps.is_empty() {
            return;
        }
        let program = Program {
            protocol: 2,
            access: request.caller.program_access(),
            may_wait: false,
            steps: steps.into(),
        };
        let request = RequestContext {
            consistency: Some(Consistency::Regional),
            ..request.clone()
        };
        let reply = self.evaluate(program, &request).await;
        let mut reply =
            match reply.and_then(|reply| reply.replies().ok_or_else(Error::wrong_answer)) {
                Ok(reply) => reply,
                Err(error) => {
                    let failed = owners.into_iter();
                    outcomes.extend(failed.map(|(index, _)| (index, Err(error.clone()))));
                    return;
                }
            };
        for (index, is_deletion) in owners {
            let outcome = match Answer::take(&mut reply) {
                // What is of another type is not there.
                Some(Answer::Failed(text)) if is_deletion && text.starts_with(b"WRONGTYPE") => {
                    Ok(())
                }
                Some(Answer::Failed(text)) => {
                    let text = String::from_utf8_lossy(&text).into_owned();
                    Err(Error::new(ErrorKind::Unsupported, text))
                }
                Some(_) => Ok(()),
                None => Err(Error::wrong_answer()),
            };
            // A line may need several commands.
            let known = outcomes.entry(index).or_insert(Ok(()));
            if known.is_ok() {
                *known = outcome;
            }
        }
    }
}
