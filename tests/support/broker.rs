//! A broker of Pulsar's protocol that misbehaves as it is told to.
//!
//! Left alone it does what Pulsar 4.2.4 does with deduplication on, as far as producers and readers of whole topics see it.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use georepl::cursor::Position;
use georepl::replicator::message::{Frame, SOURCE_POSITION_PROPERTY};
use georepl::replicator::pulsar::wire::{
    self, Command, LookupKind, MessageId, Packet, ServerError,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// A broker on a free port of 127.0.0.1, until this is dropped. Its cluster is called east.
pub struct Broker {
    url: String,
    state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

/// What a broker has, and how it behaves.
#[derive(Default)]
pub struct State {
    /// The entries of each topic.
    pub topics: HashMap<String, Vec<Bytes>>,
    /// All that it was told.
    pub heard: Vec<Command>,
    /// Of all topics together; the place is the version.
    pub schemas: Vec<wire::Schema>,
    /// Its `replicatorPrefix`, if that is not the default.
    pub replicator_prefix: Option<&'static str>,
    /// The highest source position that is stored, by topic and producer.
    marks: HashMap<(String, String), Position>,
    mischief: Option<Box<Mischief>>,
}

/// Takes a command and its message, and the means to carry it out as a broker should. Returns what is done about it.
type Mischief = dyn FnMut(&Command, &Bytes, &mut dyn FnMut() -> Vec<Deed>) -> Vec<Deed> + Send;

/// What a broker does on a connection.
#[derive(Clone, Debug)]
pub enum Deed {
    /// It says this.
    Say(Box<Command>),
    /// It writes these bytes.
    Write(Bytes),
    /// It closes the connection.
    HangUp,
    /// It stops reading the connection for this long, as for a publish rate.
    Pause(std::time::Duration),
}

/// The deed of saying something.
pub fn say(command: impl Into<Command>) -> Deed {
    Deed::Say(Box::new(command.into()))
}

/// The deed of failing a send.
pub fn refusal(send: &wire::Send, error: ServerError) -> Deed {
    let &wire::Send { producer_id, sequence_id, .. } = send;
    say(wire::SendError { producer_id, sequence_id, error: error as i32, message: "no".into() })
}

impl Broker {
    /// Starts one that behaves.
    ///
    /// # Panics
    /// If this machine has no port for it.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("there is a free port");
        let url = format!("pulsar://{}", listener.local_addr().expect("it is bound"));
        let (state, mut task) = (Arc::<Mutex<State>>::default(), JoinSet::new());
        let (shared, own) = (state.clone(), url.clone());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let client = Client { url: own.clone(), ..Client::default() };
                connections.spawn(client.serve(stream, shared.clone()));
            }
        });
        Self { url, state, _task: task }
    }

    /// `pulsar://127.0.0.1:PORT`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// It stands still while this is held.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// From now on `mischief` decides what is done about each command and its message. Its last argument carries the command
    /// out, and returns what a broker should do.
    pub fn misbehave(
        &self,
        mischief: impl FnMut(&Command, &Bytes, &mut dyn FnMut() -> Vec<Deed>) -> Vec<Deed>
        + Send
        + 'static,
    ) {
        self.state().mischief = Some(Box::new(mischief));
    }

    /// From now on it does as it should.
    pub fn behave(&self) {
        self.state().mischief = None;
    }
}

/// The producers and readers of one connection.
#[derive(Default)]
struct Client {
    url: String,
    /// Topic and name.
    producers: HashMap<u64, (String, String)>,
    /// Topic and next entry.
    readers: HashMap<u64, (String, usize)>,
}

impl Client {
    async fn serve(mut self, mut stream: TcpStream, state: Arc<Mutex<State>>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut buffer = BytesMut::new();
        while stream.read_buf(&mut buffer).await? > 0 {
            while let Some(packet) = Packet::take(&mut buffer, 6 << 20).map_err(io::Error::other)? {
                let deeds = self.take(&mut state.lock(), packet);
                for deed in deeds {
                    match deed {
                        Deed::Say(command) => stream.write_all(&wire::encoded(*command)).await?,
                        Deed::Write(bytes) => stream.write_all(&bytes).await?,
                        Deed::HangUp => return Ok(()),
                        Deed::Pause(span) => tokio::time::sleep(span).await,
                    }
                }
            }
            buffer.reserve(64 << 10);
        }
        Ok(())
    }

    fn take(&mut self, state: &mut State, Packet { command, message }: Packet) -> Vec<Deed> {
        let Some(command) = command else { return Vec::new() };
        state.heard.push(command.clone());
        let Some(mut mischief) = state.mischief.take() else {
            return self.carry_out(state, &command, &message);
        };
        let deeds = mischief(&command, &message, &mut || self.carry_out(state, &command, &message));
        state.mischief = Some(mischief);
        deeds
    }

    fn carry_out(&mut self, state: &mut State, command: &Command, message: &Bytes) -> Vec<Deed> {
        match command {
            Command::Producer(made) => {
                state.topics.entry(made.topic.clone()).or_default();
                self.producers
                    .insert(made.producer_id, (made.topic.clone(), made.producer_name().into()));
            }
            Command::Send(send) => {
                let producer = self.producers.get(&send.producer_id);
                return vec![producer.map_or(Deed::HangUp, |of| state.store(of, send, message))];
            }
            Command::Subscribe(reader) if state.is_replicator(&reader.subscription) => {
                let message = "Subscription with reserved subscription name attempted".into();
                return vec![say(wire::Error { request_id: reader.request_id, error: 0, message })];
            }
            Command::Subscribe(reader) => {
                state.topics.entry(reader.topic.clone()).or_default();
                let next = reader.start_message_id.map_or(0, |id| id.entry_id.max(0) as usize);
                self.readers.insert(reader.consumer_id, (reader.topic.clone(), next));
            }
            &Command::GetLastMessageId(wire::GetLastMessageId { consumer_id, request_id }) => {
                let entries = state.topics[&self.readers[&consumer_id].0].len();
                let last_message_id = entries.checked_sub(1).map_or(MessageId::NONE, id);
                return vec![say(wire::GetLastMessageIdResponse { last_message_id, request_id })];
            }
            &Command::Flow(wire::Flow { consumer_id, message_permits }) => {
                let (topic, next) = self.readers.get_mut(&consumer_id).expect("it has subscribed");
                let mut out = BytesMut::new();
                for entry in state.topics[topic].iter().skip(*next).take(message_permits as usize) {
                    wire::put(
                        &mut out,
                        wire::Message { consumer_id, message_id: id(*next) },
                        &[entry],
                    );
                    *next += 1;
                }
                return vec![Deed::Write(out.freeze())];
            }
            Command::GetSchema(asked) => return vec![state.schema(asked)],
            Command::GetOrCreateSchema(asked) => return vec![state.register(asked)],
            _ => {}
        }
        routine(command, &self.url).map(say).into_iter().collect()
    }
}

impl State {
    fn is_replicator(&self, name: &str) -> bool {
        name.starts_with(self.replicator_prefix.unwrap_or("pulsar.repl"))
    }

    fn store(&mut self, producer: &(String, String), send: &wire::Send, message: &Bytes) -> Deed {
        let Ok(frame) = Frame::parse(message.clone()) else { return Deed::HangUp };
        let (Ok(()), Ok(metadata)) = (frame.verify(), frame.metadata()) else {
            return refusal(send, ServerError::ChecksumError);
        };
        let property = metadata.properties.iter().find(|p| p.key == SOURCE_POSITION_PROPERTY);
        let position = property.and_then(|p| p.value.parse().ok()).filter(|_| !send.marker());
        let position = position.filter(|_| self.is_replicator(&producer.1));
        if let Some(position) = position {
            if self.marks.get(producer) >= Some(&position) {
                return say(receipt(send, Some(position), MessageId::NONE));
            }
            self.marks.insert(producer.clone(), position);
        }
        let entries = self.topics.entry(producer.0.clone()).or_default();
        entries.push(message.clone());
        say(receipt(send, position, id(entries.len() - 1)))
    }

    fn schema(&self, asked: &wire::GetSchema) -> Deed {
        let wanted = asked.schema_version.as_ref().map(|version| usize::from(version[7]));
        let version = wanted.or_else(|| self.schemas.len().checked_sub(1));
        let schema = version.and_then(|version| self.schemas.get(version)).cloned();
        say(wire::GetSchemaResponse {
            request_id: asked.request_id,
            error: schema.is_none().then_some(wire::ServerError::TopicNotFound as i32),
            message: None,
            schema,
            schema_version: version.map(|it| (it as u64).to_be_bytes().to_vec().into()),
        })
    }

    fn register(&mut self, asked: &wire::GetOrCreateSchema) -> Deed {
        let known = self.schemas.iter().position(|schema| *schema == asked.schema);
        let version = known.unwrap_or(self.schemas.len()) as u64;
        self.schemas.extend(known.is_none().then(|| asked.schema.clone()));
        say(wire::GetOrCreateSchemaResponse {
            request_id: asked.request_id,
            schema_version: Some(version.to_be_bytes().to_vec().into()),
            ..Default::default()
        })
    }
}

/// The receipt for a message, which has a source position if a replicator has sent it.
pub fn receipt(send: &wire::Send, source: Option<Position>, id: MessageId) -> wire::SendReceipt {
    let (sequence_id, highest_sequence_id) = match source {
        _ if send.marker() => (send.sequence_id, Some(wire::SendReceipt::OF_MARKER)),
        Some(source) => (source.ledger.get(), Some(source.entry.get())),
        None => (send.sequence_id, Some(send.highest_sequence_id())),
    };
    wire::SendReceipt {
        producer_id: send.producer_id,
        sequence_id,
        highest_sequence_id,
        message_id: Some(id),
    }
}

/// What a broker at `url` answers that has every topic, and nothing in it.
pub fn routine(command: &Command, url: &str) -> Option<Command> {
    Some(match *command {
        Command::Connect(ref connect) => Command::Connected(wire::Connected {
            server_version: "a broker of the tests".into(),
            protocol_version: connect.protocol_version,
            max_message_size: Some(5 << 20),
            feature_flags: connect.feature_flags.clone(),
        }),
        Command::PartitionedMetadata(wire::PartitionedMetadata { request_id, .. }) => {
            let (partitions, response) = (Some(0), Some(0));
            wire::PartitionedMetadataResponse {
                request_id,
                partitions,
                response,
                ..Default::default()
            }
            .into()
        }
        Command::Lookup(wire::Lookup { request_id, .. }) => {
            Command::LookupResponse(wire::LookupResponse {
                request_id,
                broker_service_url: Some(url.into()),
                response: Some(LookupKind::Connect as i32),
                ..Default::default()
            })
        }
        Command::Producer(ref made) => Command::ProducerSuccess(wire::ProducerSuccess {
            request_id: made.request_id,
            producer_name: made.producer_name.clone().unwrap_or_else(|| "east-0-0".into()),
            schema_version: Some(Bytes::new()),
            ..Default::default()
        }),
        Command::GetLastMessageId(wire::GetLastMessageId { request_id, .. }) => {
            wire::GetLastMessageIdResponse { last_message_id: MessageId::NONE, request_id }.into()
        }
        Command::Subscribe(wire::Subscribe { request_id, .. })
        | Command::CloseProducer(wire::CloseProducer { request_id, .. })
        | Command::CloseConsumer(wire::CloseConsumer { request_id, .. }) => {
            wire::Success { request_id }.into()
        }
        Command::Ping(_) => wire::Pong {}.into(),
        _ => return None,
    })
}

fn id(index: usize) -> MessageId {
    MessageId { ledger_id: 0, entry_id: index as i64 }
}
