//! The interface of a node for the API: [`Handle`] in production, a node in memory in tests.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use sterna_control::{NoAnswer, TopologyChangeError};
use sterna_core::node::{Publication, Topic, TopicKind, View};
use sterna_core::{Duration, KeyspaceId, NodeId, Outcome, PartitionId, RegionId, Request, Wall};
use sterna_placement::healing::Testimony;
use sterna_placement::membership::{ClusterId, Split};
use sterna_placement::{MetadataChange, Revision, Topology};
use sterna_storage::ScrubStats;

use crate::node::{
    Account, ClientWrites, Handle, IncomingQuestion, KeyspaceSizes, NodeStats, NotReady, Outage,
    PartitionDigest, PeerAnswer, SharedClientStatus, Subject, Subscriber, Trackers,
};

/// [`Handle`] documents the methods.
pub(crate) trait NodeHandle: Clone + Send + Sync + 'static {
    fn call(&self, request: Request, timeout: Duration) -> impl Future<Output = Outcome> + Send {
        self.call_for(None, request, timeout)
    }

    fn call_for(
        &self,
        client: Option<&SharedClientStatus>,
        request: Request,
        timeout: Duration,
    ) -> impl Future<Output = Outcome> + Send;

    /// The node, as the package `control` needs it.
    fn cluster(&self) -> &dyn sterna_control::Cluster;

    fn is_full(&self, account: Account) -> bool;

    fn reaches_majority(&self, _partition: PartitionId, _region: RegionId) -> bool {
        true
    }

    fn publish(&self, publication: Publication, writes: &mut ClientWrites) -> usize;

    fn add_subscriber(&self, keyspace: KeyspaceId) -> Subscriber;

    fn subscriber_count(&self, topic: &Topic) -> usize;

    fn topics(&self, keyspace: KeyspaceId, kind: TopicKind, pattern: Option<&[u8]>) -> Vec<Bytes>;

    fn trackers(&self) -> &Arc<Trackers>;

    /// The wall time of the region.
    fn now(&self) -> Wall;

    fn view(&self) -> Arc<View>;

    fn stats(&self) -> NodeStats;

    fn topology(&self) -> Arc<Topology>;

    fn node(&self) -> NodeId;

    fn not_ready(&self) -> Vec<NotReady>;

    fn outage(&self, _keyspace: KeyspaceId) -> Option<Outage> {
        None
    }

    fn is_joining(&self) -> bool {
        false
    }

    fn may_be_behind(&self) -> bool {
        false
    }

    fn catch_up(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    fn may_be_alone(&self) -> bool {
        false
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        None
    }

    fn founders(&self) -> Vec<u64> {
        Vec::new()
    }

    fn split(&self) -> Option<Split> {
        None
    }

    /// A node in memory has no Raft groups.
    fn testimony(&self) -> Option<Testimony> {
        None
    }

    /// A node in memory has no certificate.
    fn key_hash(&self) -> Option<String> {
        None
    }

    fn warnings(&self) -> BTreeMap<&'static str, String>;

    fn scrub(&self) -> ScrubStats;

    fn digests(&self) -> impl Future<Output = Arc<Vec<PartitionDigest>>> + Send;

    fn keyspace_sizes(&self) -> impl Future<Output = KeyspaceSizes> + Send;

    /// A node in memory takes no disk space.
    fn replica_bytes(
        &self,
        _keyspace: KeyspaceId,
    ) -> impl Future<Output = BTreeMap<u16, u64>> + Send {
        std::future::ready(BTreeMap::new())
    }

    fn ask(
        &self,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<PeerAnswer<Bytes>, NoAnswer>> + Send;

    fn ask_about(
        &self,
        keyspace: KeyspaceId,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<PeerAnswer<Bytes>, NoAnswer>> + Send;

    fn next_question(
        &self,
        subject: Subject,
    ) -> impl Future<Output = Option<IncomingQuestion>> + Send;

    fn ask_redis(
        &self,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, NoAnswer>> + Send;

    fn next_redis_question(&self) -> impl Future<Output = Option<IncomingQuestion>> + Send;

    fn answer(&self, question: &IncomingQuestion, answer: Result<Bytes, String>);

    fn revision(&self) -> Arc<Revision>;

    fn change_metadata(
        &self,
        change: MetadataChange,
        by: String,
        is_forced: bool,
    ) -> impl Future<Output = Result<Revision, TopologyChangeError>> + Send;
}

impl NodeHandle for Handle {
    fn call_for(
        &self,
        client: Option<&SharedClientStatus>,
        request: Request,
        timeout: Duration,
    ) -> impl Future<Output = Outcome> + Send {
        Self::call_for(self, client, request, timeout)
    }

    fn cluster(&self) -> &dyn sterna_control::Cluster {
        self
    }

    fn is_full(&self, account: Account) -> bool {
        Self::is_full(self, account)
    }

    fn reaches_majority(&self, partition: PartitionId, region: RegionId) -> bool {
        Self::reaches_majority(self, partition, region)
    }

    fn publish(&self, publication: Publication, writes: &mut ClientWrites) -> usize {
        Self::publish(self, publication, writes)
    }

    fn add_subscriber(&self, keyspace: KeyspaceId) -> Subscriber {
        Self::add_subscriber(self, keyspace)
    }

    fn subscriber_count(&self, topic: &Topic) -> usize {
        Self::subscriber_count(self, topic)
    }

    fn topics(&self, keyspace: KeyspaceId, kind: TopicKind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        Self::topics(self, keyspace, kind, pattern)
    }

    fn trackers(&self) -> &Arc<Trackers> {
        Self::trackers(self)
    }

    fn now(&self) -> Wall {
        Self::now(self)
    }

    fn view(&self) -> Arc<View> {
        Self::view(self)
    }

    fn stats(&self) -> NodeStats {
        Self::stats(self)
    }

    fn topology(&self) -> Arc<Topology> {
        Self::topology(self)
    }

    fn node(&self) -> NodeId {
        Self::node(self)
    }

    fn not_ready(&self) -> Vec<NotReady> {
        Self::not_ready(self)
    }

    fn outage(&self, keyspace: KeyspaceId) -> Option<Outage> {
        Self::outage(self, keyspace)
    }

    fn is_joining(&self) -> bool {
        Self::is_joining(self)
    }

    fn may_be_behind(&self) -> bool {
        Self::may_be_behind(self)
    }

    async fn catch_up(&self) {
        Self::catch_up(self).await;
    }

    fn may_be_alone(&self) -> bool {
        Self::may_be_alone(self)
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        Self::cluster_id(self)
    }

    fn founders(&self) -> Vec<u64> {
        Self::founders(self)
    }

    fn split(&self) -> Option<Split> {
        Self::split(self)
    }

    fn testimony(&self) -> Option<Testimony> {
        Some(sterna_control::testimony(self))
    }

    fn key_hash(&self) -> Option<String> {
        Self::key_hash(self)
    }

    fn warnings(&self) -> BTreeMap<&'static str, String> {
        Self::warnings(self)
    }

    fn scrub(&self) -> ScrubStats {
        Self::scrub(self)
    }

    fn digests(&self) -> impl Future<Output = Arc<Vec<PartitionDigest>>> + Send {
        Self::digests(self)
    }

    fn keyspace_sizes(&self) -> impl Future<Output = KeyspaceSizes> + Send {
        Self::keyspace_sizes(self)
    }

    async fn replica_bytes(&self, keyspace: KeyspaceId) -> BTreeMap<u16, u64> {
        Self::replica_bytes(self, keyspace).await
    }

    fn ask(
        &self,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<PeerAnswer<Bytes>, NoAnswer>> + Send {
        Self::ask(self, target, question, timeout)
    }

    fn ask_about(
        &self,
        keyspace: KeyspaceId,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<PeerAnswer<Bytes>, NoAnswer>> + Send {
        Self::ask_about(self, keyspace, target, question, timeout)
    }

    fn next_question(
        &self,
        subject: Subject,
    ) -> impl Future<Output = Option<IncomingQuestion>> + Send {
        Self::next_question(self, subject)
    }

    fn ask_redis(
        &self,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, NoAnswer>> + Send {
        Self::ask_redis(self, target, question, timeout)
    }

    fn next_redis_question(&self) -> impl Future<Output = Option<IncomingQuestion>> + Send {
        Self::next_redis_question(self)
    }

    fn answer(&self, question: &IncomingQuestion, answer: Result<Bytes, String>) {
        Self::answer(self, question, answer);
    }

    fn revision(&self) -> Arc<Revision> {
        Self::revision(self)
    }

    async fn change_metadata(
        &self,
        change: MetadataChange,
        by: String,
        is_forced: bool,
    ) -> Result<Revision, TopologyChangeError> {
        sterna_control::change_metadata(self, change, by, is_forced).await
    }
}
