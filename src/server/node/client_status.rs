//! How a connection tells the event loop whether its client still waits.

use std::sync::{Arc, Mutex, PoisonError};

use sterna_core::node::ClientStatus;

/// The connection sets it, and the event loop reads it at each tick while a request of that connection is unanswered.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedClientStatus(Arc<Mutex<ClientStatus>>);

impl SharedClientStatus {
    pub(crate) fn get(&self) -> ClientStatus {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, status: ClientStatus) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = status;
    }
}
