//! Requests the watermarks of many topics, in pages.

use std::sync::Arc;

use futures::future::try_join_all;

use super::connection::Connection;
use crate::peer::error::PeerError;
use crate::peer::wire::{Message, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Topics};
use crate::producer::Watermarks;

/// The tag and the length of a protobuf field in a request.
const FIELD_BYTES: usize = 3;

/// Only a topic's owner reports it, so each host gets the topics that the earlier ones have refused.
/// `None` if a host does not know the request.
pub(super) async fn list(
    hosts: &[Arc<Connection>],
    topics: &[Arc<str>],
) -> Result<Option<Watermarks>, PeerError> {
    if !hosts.iter().all(|host| host.lists_watermarks) {
        return Ok(None);
    }
    let mut results: Watermarks = vec![Err("no host was asked".into()); topics.len()];
    for host in hosts {
        let open = Vec::from_iter((0..topics.len()).filter(|index| results[*index].is_err()));
        let pages = pages(open.iter().map(|index| &*topics[*index]));
        let listed = try_join_all(pages.into_iter().map(|page| request(host, page))).await;
        let listed = listed.map_err(|error| host.explain(error).at(&host.address))?;
        for (index, result) in open.into_iter().zip(listed.into_iter().flatten()) {
            results[index] = result;
        }
    }
    Ok(Some(results))
}

fn pages<'a>(topics: impl Iterator<Item = &'a str>) -> Vec<Topics> {
    let (mut pages, mut bytes) = (Vec::<Topics>::new(), 0);
    for topic in topics {
        bytes += FIELD_BYTES + topic.len();
        match pages.last_mut() {
            Some(page) if FIELD_BYTES + bytes <= REQUEST_BYTES_MAX as usize => {
                page.names.push(topic.into());
            }
            _ => {
                bytes = FIELD_BYTES + topic.len();
                pages.push(Topics { names: vec![topic.into()] });
            }
        }
    }
    pages
}

async fn request(host: &Connection, page: Topics) -> Result<Watermarks, PeerError> {
    let (count, mut results) = (page.names.len(), Vec::new());
    let (mut reader, _writer) = host.request(&Message::ListWatermarks(page)).await?;
    loop {
        match reader.message(RESPONSE_BYTES_MAX).await? {
            Message::Watermark(it) if results.len() < count => results.push(it.into_result()),
            Message::End(()) if results.len() == count => return Ok(results),
            other => return Err(other.into_error()),
        }
    }
}
