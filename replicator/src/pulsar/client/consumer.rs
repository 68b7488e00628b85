//! The consumer side of the protocol: subscribe, flow and acknowledge.

use std::sync::Arc;

use georepl_storage::Mailbox;

use super::connection::{Connection, Heard, READER, Seat};
use super::error::PulsarError;
use crate::pulsar::wire::{self, MessageId, Packets};

pub(crate) const EXCLUSIVE: i32 = 0;
pub(crate) const SHARED: i32 = 1;
pub(crate) const FAILOVER: i32 = 2;
pub(crate) const KEY_SHARED: i32 = 3;

/// A request for a consumer.
pub(crate) struct Subscribe<'a> {
    pub(crate) topic: &'a str,
    pub(crate) name: &'a str,
    pub(crate) sub_type: i32,
    /// The first entry of a non-durable subscription. `None` makes the subscription durable.
    pub(crate) start: Option<MessageId>,
    pub(crate) read_compacted: bool,
    pub(crate) creates_topic: bool,
    /// Where a new durable subscription starts.
    pub(crate) from_earliest: bool,
}

impl<'a> Subscribe<'a> {
    /// An exclusive, durable subscription. A new one starts at the earliest entry.
    pub(crate) fn durable(topic: &'a str, name: &'a str) -> Self {
        Self {
            topic,
            name,
            sub_type: EXCLUSIVE,
            start: None,
            read_compacted: false,
            creates_topic: false,
            from_earliest: true,
        }
    }

    pub(crate) async fn send(
        &self,
        connection: &Arc<Connection>,
        mailbox: Arc<Mailbox<Heard>>,
    ) -> Result<Seat, PulsarError> {
        let address = &connection.route().address;
        tracing::trace!(%address, topic = self.topic, subscription = self.name, "subscribe");
        let seat = connection.seat(mailbox, READER);
        let subscribe = wire::Subscribe {
            topic: self.topic.into(),
            subscription: self.name.into(),
            sub_type: self.sub_type,
            consumer_id: seat.id,
            request_id: seat.id,
            durable: Some(self.start.is_none()),
            start_message_id: self.start,
            force_topic_creation: Some(self.creates_topic),
        };
        let request = Packets::subscribe(
            &subscribe,
            self.read_compacted,
            self.from_earliest,
            connection.protocol_version,
        );
        let wire::Success { .. } = seat.take_with(request).await?;
        Ok(seat)
    }
}

impl Seat {
    pub(crate) fn flow(&self, message_permits: u32) {
        self.connection.tell(wire::Flow { consumer_id: self.id, message_permits });
    }

    /// The broker stores `properties` with the mark-delete position. It sends no response.
    pub(crate) fn ack_cumulative(&self, through: MessageId, properties: &[(&str, u64)]) {
        self.connection.post(Packets::ack(self.id, true, &[through], properties));
    }

    /// The broker sends no response.
    pub(crate) fn ack_each(&self, entries: &[MessageId]) {
        self.connection.post(Packets::ack(self.id, false, entries, &[]));
    }

    /// The broker sends no response. It ignores this without `acknowledgmentAtBatchIndexLevelEnabled`.
    pub(crate) fn ack_part(&self, batch: MessageId, open: &wire::AckSet) {
        self.connection.post(Packets::ack_part(self.id, batch, open));
    }

    /// The topic's last deliverable entry, and the subscription's mark-delete position.
    pub(crate) async fn positions(&self) -> Result<(MessageId, Option<MessageId>), PulsarError> {
        let request =
            |request_id| Packets::of(wire::GetLastMessageId { consumer_id: self.id, request_id });
        let (wire::GetLastMessageIdResponse { last_message_id, .. }, mark_delete) =
            self.connection.request(request).await?;
        Ok((last_message_id, mark_delete))
    }
}
