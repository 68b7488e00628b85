//! Reports the topics that this process opens and deletes.

use std::sync::Arc;

use georepl_cursor::full_name;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// It has the topic's full name.
#[derive(Clone, Debug)]
pub(crate) enum TopicEvent {
    /// The topic was created, or it existed already.
    Opened(Arc<str>),
    Deleted(Arc<str>),
}

#[derive(Clone, Default)]
pub(super) struct Events(Arc<Mutex<Vec<UnboundedSender<TopicEvent>>>>);

impl Events {
    pub(super) fn subscribe(&self) -> UnboundedReceiver<TopicEvent> {
        let (sender, receiver) = unbounded_channel();
        self.0.lock().push(sender);
        receiver
    }

    /// The caller holds the topic's lock, so that its events are in order.
    pub(super) fn send(&self, kind: fn(Arc<str>) -> TopicEvent, topic: &str) {
        let Ok(name) = full_name(topic) else { return };
        let event = kind(name.into());
        self.0.lock().retain(|subscriber| subscriber.send(event.clone()).is_ok());
    }
}
