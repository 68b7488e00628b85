//! One HTTP request on a connection of its own.

use bytes::Bytes;
use georepl_storage::net::Stream;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::HOST;
use hyper::http::request::Builder;
use hyper::{Response, Uri};
use hyper_util::rt::TokioIo;

use super::address::{ADMIN, Address};
use super::error::PulsarError;

/// The server and the request target of an `http` or `https` URL.
pub(super) fn split_url(url: &[u8]) -> Option<(Address, String)> {
    let url = Uri::try_from(url).ok()?;
    let address = ADMIN.read(&format!("{}://{}", url.scheme()?, url.authority()?)).ok()?.pop()?;
    Some((address, url.path_and_query()?.to_string()))
}

/// Sends the request, and reads a response body of at most `bytes_max`. It has no timeout.
pub(super) async fn exchange(
    stream: Box<dyn Stream>,
    address: &Address,
    request: Builder,
    body: String,
    bytes_max: usize,
) -> Result<Response<Bytes>, PulsarError> {
    // Some servers route by the exact host, and an issuer's URLs have no default port.
    let host = address.to_string();
    let host = host.strip_suffix(if address.tls { ":443" } else { ":80" }).unwrap_or(&host);
    let request = request.header(HOST, host).body(Full::<Bytes>::from(body));
    let request = request.map_err(|error| PulsarError::link(address, error))?;
    let failed = |error: hyper::Error| PulsarError::link(address, error);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let response = async {
        let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map_err(|error| PulsarError::link(address, error))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    tokio::select! {
        response = response => response,
        Err(error) = connection => Err(failed(error)),
    }
}
