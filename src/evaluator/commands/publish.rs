//! `PUBLISH` and `SPUBLISH`. The endpoint keeps the subscriptions.

use sterna_core::evaluation::Reply;

use super::{Command, Effect, Keys};

pub(super) const COMMANDS: &[Command] = &[
    Command::new(
        "publish",
        3,
        Effect::Publish,
        Keys::None,
        |db, mut arguments| {
            let channel = arguments.next()?.clone();
            db.publish(channel, arguments.next()?.clone());
            Ok(Reply::ZERO)
        },
    ),
    Command::new(
        "spublish",
        3,
        Effect::Publish,
        Keys::None,
        |db, mut arguments| {
            let channel = arguments.next()?.clone();
            db.publish_to_shard(channel, arguments.next()?.clone());
            Ok(Reply::ZERO)
        },
    ),
];
