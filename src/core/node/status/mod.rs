//! What a node shows to operators, in status pages, metrics and warnings.

mod contention;
mod group;
mod handicaps;
mod pause;
mod stages;
mod view;

pub use contention::{Contention, ContentionView, Harm, RecentClaims};
pub use group::{GroupView, Voter};
pub use handicaps::{Handicap, HandicapReport};
pub use pause::CopyPause;
pub use stages::{Stage, StageHistogram, Stages, WriteTimes};
pub use view::{
    CatchUpStage, CatchUpView, FlowView, MissingState, RegionView, RestartCause, UnpurgedReplicas,
    View,
};

pub(super) use handicaps::Handicaps;
pub(super) use stages::EntryTimes;
