//! A broker of Pulsar's protocol that keeps nothing.

use std::io;

use bytes::{Bytes, BytesMut};
use georepl::cursor::Position;
use georepl::replicator::message::{Frame, SOURCE_POSITION_PROPERTY};
use georepl::replicator::pulsar::wire::{self, Command, MessageId, Packet};
use georepl_tests::broker::{receipt, routine};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Serves a broker on a free port of 127.0.0.1 that confirms every message at once, for as long as the runtime lasts. Returns
/// its URL.
pub(crate) async fn start() -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("pulsar://{}", listener.local_addr()?);
    let own = url.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, own.clone()));
        }
    });
    Ok(url)
}

async fn serve(mut stream: TcpStream, url: String) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut buffer, mut answers, mut id) =
        (BytesMut::new(), BytesMut::new(), MessageId::default());
    while stream.read_buf(&mut buffer).await? > 0 {
        while let Some(packet) = Packet::take(&mut buffer, 6 << 20).map_err(io::Error::other)? {
            let answer = packet.command.and_then(|command| match command {
                Command::Send(send) => Some(receipt(&send, source(packet.message), id).into()),
                other => routine(&other, &url),
            });
            id.entry_id += 1;
            answer.into_iter().for_each(|answer| wire::put(&mut answers, answer, &[]));
        }
        stream.write_all_buf(&mut answers).await?;
        buffer.reserve(256 << 10);
    }
    Ok(())
}

/// Found by its name, which costs less than decoding the metadata. Behind the name come a tag, a length and the value.
fn source(message: Bytes) -> Option<Position> {
    let (frame, name) = (Frame::parse(message).ok()?, SOURCE_POSITION_PROPERTY.as_bytes());
    let metadata = frame.metadata_bytes();
    let at = metadata.windows(name.len()).rposition(|window| window == name)?;
    let [_, length, value @ ..] = &metadata[at + name.len()..] else { return None };
    str::from_utf8(value.get(..usize::from(*length))?).ok()?.parse().ok()
}
