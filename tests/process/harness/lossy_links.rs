//! Relays the packets between nodes, so that single links can lose all of them while their connections stay open.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// The ports at which two nodes listen, the lower one first.
type Link = (u16, u16);

/// A relay in front of each node.
#[derive(Default)]
pub(crate) struct LossyLinks {
    cut: Arc<Mutex<BTreeSet<Link>>>,
    relays: JoinSet<()>,
}

fn link(one: u16, other: u16) -> Link {
    (one.min(other), one.max(other))
}

impl LossyLinks {
    /// Passes on what other nodes send to the port `public` to a node that listens at `own`, and its answers.
    pub(crate) async fn relay(&mut self, public: u16, own: u16) {
        let front = Arc::new(UdpSocket::bind(("127.0.0.1", public)).await.unwrap());
        let cut = Arc::clone(&self.cut);
        let is_open =
            move |sender: SocketAddr| !cut.lock().unwrap().contains(&link(sender.port(), own));
        self.relays.spawn(async move {
            let (mut backs, mut answers) = (BTreeMap::new(), JoinSet::new());
            let mut packet = vec![0; 1 << 16];
            while let Ok((length, sender)) = front.recv_from(&mut packet).await {
                if let Entry::Vacant(free) = backs.entry(sender) {
                    let back = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
                    answers.spawn(answer(
                        Arc::clone(&back),
                        Arc::clone(&front),
                        sender,
                        is_open.clone(),
                    ));
                    free.insert(back);
                }
                if is_open(sender) {
                    // Any packet may be lost.
                    drop(
                        backs[&sender]
                            .send_to(&packet[..length], ("127.0.0.1", own))
                            .await,
                    );
                }
            }
        });
    }

    /// From now on, only the links between these nodes lose their packets.
    pub(crate) fn cut(&self, links: impl IntoIterator<Item = (u16, u16)>) {
        *self.cut.lock().unwrap() = links
            .into_iter()
            .map(|(one, other)| link(one, other))
            .collect();
    }
}

async fn answer(
    back: Arc<UdpSocket>,
    front: Arc<UdpSocket>,
    to: SocketAddr,
    is_open: impl Fn(SocketAddr) -> bool,
) {
    let mut packet = vec![0; 1 << 16];
    while let Ok(length) = back.recv(&mut packet).await {
        if is_open(to) {
            drop(front.send_to(&packet[..length], to).await);
        }
    }
}
