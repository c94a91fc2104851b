//! `PUBLISH`. The endpoint keeps the subscriptions.

use super::{Command, Effect, Keys};
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[Command {
    name: "publish",
    arity: 3,
    effect: Effect::None,
    keys: Keys::None,
    run: |db, mut arguments| {
        let channel = arguments.next()?.clone();
        db.publish(channel, arguments.next()?.clone());
        Ok(Reply::ZERO)
    },
}];
