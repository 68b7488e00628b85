//! Requests the watermarks of many topics, and the names of the topics that have one, in pages.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;

use super::connection::Connection;
use crate::endpoint::printable;
use crate::peer::error::PeerError;
use crate::peer::wire::{Message, RESPONSE_BYTES_MAX, Topics};
use crate::producer::Watermarks;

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
        let pages = Topics::pages(open.iter().map(|index| &*topics[*index]));
        let listed = try_join_all(pages.into_iter().map(|page| request(host, page))).await;
        let listed = listed.map_err(|error| host.explain(error).at(&host.address))?;
        for (index, result) in open.into_iter().zip(listed.into_iter().flatten()) {
            results[index] = result;
        }
    }
    Ok(Some(results))
}

/// The topics of all hosts that have entries of this client. `None` if a host does not know the request.
pub(super) async fn list_topics(
    hosts: &[Arc<Connection>],
    except: &[Arc<str>],
) -> Result<Option<Vec<Arc<str>>>, PeerError> {
    if !hosts.iter().all(|host| host.lists_topics) {
        return Ok(None);
    }
    let mut topics = BTreeSet::new();
    for host in hosts {
        let listed = request_topics(host, except).await;
        topics.extend(listed.map_err(|error| host.explain(error).at(&host.address))?);
    }
    Ok(Some(topics.into_iter().map(Arc::from).collect()))
}

async fn request_topics(host: &Connection, except: &[Arc<str>]) -> Result<Vec<String>, PeerError> {
    let (mut reader, mut writer) = host.request(&Message::ListTopics(())).await?;
    for page in Topics::pages(except.iter().map(|name| &**name)) {
        writer.message(&Message::Names(page)).await?;
    }
    writer.message(&Message::End(())).await?;
    let mut topics = Vec::new();
    loop {
        match reader.message(RESPONSE_BYTES_MAX).await? {
            Message::Names(page) => topics.extend(page.names.iter().map(|name| printable(name))),
            Message::End(()) => return Ok(topics),
            other => return Err(other.into_error()),
        }
    }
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
