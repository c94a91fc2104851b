//! Finds the streams of the own region and their shards, and reads their records.

use futures_util::FutureExt as _;
use sterna_core::tables::{
    Shard, ShardPage, ShardPosition, StreamData, StreamId, StreamRead, TableData, TableRead,
};

use crate::{Error, ErrorKind};

use super::{Coordinator, Freshness, gather, wrong_answer};

impl Coordinator<'_> {
    /// The first streams of the tables with a prefix; see [`StreamRead::Streams`].
    pub async fn streams(
        &self,
        prefix: &[u8],
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<StreamId>, Error> {
        let prefix = prefix.to_vec().into();
        let read = StreamRead::Streams {
            prefix,
            after,
            limit,
        };
        let StreamData::Streams(streams) = self.read_stream(0, read).await? else {
            return Err(wrong_answer());
        };
        Ok(streams)
    }

    /// The shards of a stream, parents first. After any error, the caller asks [`Coordinator::must_restart`].
    pub async fn shards(&self, stream: &StreamId) -> Result<Vec<Shard>, Error> {
        let mut shares = self.shards_by_partition(stream).await?;

        // A partition may not have heard of a new stream yet, and a reader would never look for its shard again.
        if shares.iter().any(Vec::is_empty) {
            match self.status(&stream.table).await {
                Ok(_) => shares = self.shards_by_partition(stream).await?,
                Err(error) if error.kind == ErrorKind::ResourceNotFound => {}
                Err(error) => return Err(error),
            }
        }

        let mut shards = shares.concat();
        shards.sort_by_key(|shard| shard.id);
        Ok(shards)
    }

    /// The next records of a shard. `None` if the shard or the position is gone.
    pub async fn records(
        &self,
        position: ShardPosition,
        limit: usize,
    ) -> Result<Option<ShardPage>, Error> {
        let partition = position.shard.holder(self.partitions.count());
        let read = StreamRead::Records(position, limit);
        let StreamData::Records(page) = self.read_stream(partition, read).await? else {
            return Err(wrong_answer());
        };
        Ok(page)
    }

    async fn shards_by_partition(&self, stream: &StreamId) -> Result<Vec<Vec<Shard>>, Error> {
        let read = async |partition| {
            let StreamData::Shards(shards) = self
                .read_stream(partition, StreamRead::Shards(stream.clone()))
                .await?
            else {
                return Err(wrong_answer());
            };
            Ok(shards)
        };
        gather(
            (0..self.partitions.count())
                .map(|it| read(it).boxed())
                .collect(),
        )
        .await
    }

    /// A follower could lack the position that another replica has given to the reader.
    async fn read_stream(&self, partition: u16, read: StreamRead) -> Result<StreamData, Error> {
        let TableData::Stream(data) = self
            .ask(
                (None, partition),
                TableRead::Stream(read),
                Freshness::Consistent,
            )
            .await?
        else {
            return Err(wrong_answer());
        };
        Ok(data)
    }
}
