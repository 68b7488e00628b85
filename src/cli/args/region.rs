//! The commands that work on a region.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgGroup, Args, Subcommand};
use georepl::admin::Quorums;

use super::autorecovery::{DecommissionArgs, RecoveryCommand, Target};
use super::common::{
    Confirmation, MapArg, Output, RegionArg, ReplicationArgs, location, quorums, topic,
};
use super::cutover::{self, CutoverArgs};
use super::failover::{self, FailoverArgs};
use super::ledger::LedgerCommand;
use super::migrate::{self, MigrateArgs};
use super::peer::{self, ListenArgs};
use super::quarantine::QuarantineCommand;
use super::reading::BookieArgs;
use super::remote::{PauseArgs, RemoteCommand};
use super::settings::{MatchArg, SettingsArgs, seek_target};
use super::standby::StandbyArgs;
use super::topic::TopicCommand;
use super::verify::{self, VerifyArgs};
use crate::config::{Location, Pulsar, Remote, directory};
use crate::control::protocol::{Configured, Move, Start};

#[derive(Subcommand)]
pub(crate) enum RegionCommand {
    /// Publish one message per input line.
    ///
    /// Creates the region and the topic if needed, and exits when all messages are durable. Waits
    /// while storage is slow or a backlog quota is exceeded.
    #[command(after_help = "\
Examples:
  georepl publish --region data/west orders --input orders.log
  seq 1000 | georepl publish --region data/west orders
  georepl publish --region data/west persistent://acme/eu/orders --json < orders.log")]
    Publish {
        #[command(flatten)]
        at: RegionArg,
        /// Topic name; a short name is in persistent://public/default
        #[arg(value_parser = topic)]
        topic: String,
        /// File with one message per line, or `-` for standard input
        #[arg(long, value_name = "FILE", default_value = "-")]
        input: PathBuf,
        /// Strip a UTF-8 byte order mark and the \r of CRLF line endings [default: keep them]
        #[arg(long)]
        text: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Print a topic's messages, one per line, without creating a subscription.
    ///
    /// A compressed, encrypted or chunked entry from Pulsar is printed as it is stored.
    #[command(after_help = "\
Examples:
  georepl consume --region data/west orders
  georepl consume --region data/west orders --from latest --follow
  georepl consume --region data/west orders --from 3:17 --count 10 --json")]
    Consume {
        #[command(flatten)]
        at: RegionArg,
        /// Topic name
        #[arg(value_parser = topic)]
        topic: String,
        /// Start position: earliest, latest, or LEDGER:ENTRY such as 3:17
        #[arg(long, value_name = "POSITION", default_value = "earliest")]
        from: Start,
        /// Wait for new messages until interrupted
        #[arg(long)]
        follow: bool,
        /// Stop after this many entries. A batch from Pulsar is one entry
        #[arg(long, value_name = "N")]
        count: Option<u64>,
        #[command(flatten)]
        output: Output,
    },
    /// Keep a region open and run other processes' commands on it.
    ///
    /// Creates the region if needed. Other georepl commands reach this process through the region's
    /// Unix socket. Ctrl-C or SIGTERM waits for commands in progress; a second signal exits at once.
    ///
    /// With --listen, regions on other machines can replicate to this one. That port accepts no commands.
    #[command(after_help = peer::HELP)]
    Serve {
        #[command(flatten)]
        at: RegionArg,
        #[command(flatten)]
        listen: ListenArgs,
    },
    /// Make a running daemon read its configuration file again.
    ///
    /// Waits for the result. Exits with 2 if the file is invalid, which changes nothing, and with 3 if
    /// no daemon is running.
    #[command(
        after_help = "Examples:\n  georepl reload --config /etc/georepl/georepl.toml\n  georepl reload --region data/west"
    )]
    Reload(super::ReloadArgs),
    /// Replicate topics from a region or Apache Pulsar to a region or Apache Pulsar.
    ///
    /// Exits when the current backlog is replicated, unless --follow is given. Creates a remote
    /// region if needed. If another process owns the source region, that process does the work;
    /// Ctrl-C here still stops it.
    ///
    /// A failing or missing topic does not affect the others, but the exit code is 1. With --follow,
    /// a missing topic is replicated once it exists. At least one topic must exist.
    #[command(after_help = "\
Examples:
  georepl replicate --from data/west --to data/east orders
  georepl replicate --from data/west --to data/east orders payments --follow
  georepl replicate --from data/west --to data/east --all --follow --remote-byte-rate 10MiB
  georepl replicate --from data/west --to data/east --match 'shop/eu/*' --start '2h ago'
  georepl replicate --from data/west --to data/east orders --quarantine-after 3
  georepl replicate --from data/west --to zk://zk1:2181,zk2:2181/ledgers#east orders
  georepl replicate --from data/west --to pulsar://east.example:6650#east orders --follow
  georepl replicate --from data/west --to georepl://127.0.0.1:7650#east orders --follow
  georepl replicate --from 'pulsar://west:6650?admin=http://west:8080#west' \\
    --to 'pulsar://east:6650?admin=http://east:8080#east' --match 'shop/eu/*' --follow
  georepl replicate --from \"$WEST\" --from-bookies zk://west:2181/ledgers --to \"$EAST\" --all --shard 1/2

georepl serve --help lists the options of a georepl:// address, and georepl check --help those of a
Pulsar address.")]
    Replicate(ReplicateArgs),
    /// Compare topics with their copies at a remote. Exits with 1 if they differ.
    ///
    /// Reads both sides and names missing, repeated, reordered and different entries by position.
    /// Entries that either side has trimmed are reported as not comparable.
    #[command(after_help = verify::EXAMPLES)]
    Verify(VerifyArgs),
    /// Move topics from one Pulsar cluster to another, from the check to GO (exit 0) or NO-GO (exit 1).
    ///
    /// It checks both clusters, copies the topics with their schemas, policies, grants and subscriptions, and follows
    /// them. At "ready", stop the applications and press Enter. After GO, start them on the remote.
    ///
    /// It can be interrupted and run again on any machine, also beside a daemon. Swap the clusters to move back.
    /// check, replicate and cutover are its steps, for stages and scripts.
    #[command(after_help = migrate::EXAMPLES)]
    Migrate(MigrateArgs),
    /// Finish a Pulsar migration, and answer GO (exit 0) or NO-GO (exit 1).
    ///
    /// Start it with --wait --confirm, or after the applications have stopped, with or without a running
    /// replicate --follow. It copies the rest, carries the subscriptions over with their individual
    /// acknowledgements, and compares both sides. What it could not check is NO-GO. It can be
    /// interrupted and run again.
    #[command(after_help = cutover::EXAMPLES)]
    Cutover(CutoverArgs),
    /// Make a Pulsar remote the applications' home after its source is lost.
    ///
    /// It needs only the remote. It ends the source's control of the subscriptions and the policies there, and
    /// applies the policies that have waited. It can be interrupted and run again. cutover --undo calls it off.
    #[command(after_help = failover::EXAMPLES)]
    Failover(FailoverArgs),
    /// Check whether a Pulsar cluster or a peer is ready for replication.
    ///
    /// For a peer it checks the certificates, both names and the allow list.
    ///
    /// With a Pulsar source it also checks that cluster's permissions, TTL, backlog quota and
    /// subscription expiry.
    ///
    /// Sends and creates nothing. Exits with 1 if replication would fail, and with 3 if the cluster
    /// is unreachable.
    #[command(after_help = "\
Examples:
  georepl check --to pulsar://east.example:6650
  georepl check --to pulsar://east.example:6650 orders payments
  georepl check --config georepl.toml --to east
  georepl check --from data/west --to 'pulsar://east.example?admin=http://east.example:8080#east'

A Pulsar address is URL?OPTION&OPTION#CLUSTER. Without #CLUSTER, georepl asks a broker for the
name. A SECRET is file:PATH or env:NAME.
  token=SECRET             authentication token
  oauth2-issuer=URL        get tokens from this OAuth2 issuer instead
  oauth2-credentials=SECRET  JSON with client_id and client_secret; also oauth2-audience=TEXT,
                           oauth2-scope=A+B, and oauth2-ca=SECRET for an https issuer
  ca=SECRET                CA certificates (PEM) for verifying brokers [default: the system's]
  cert=SECRET, key=SECRET  client certificate and private key (PEM)
  allow-plaintext=true     send the token beyond loopback without pulsar+ssl:// and https://
  admin=URL                admin API, for checking policies and creating topics
  admin-rate=N             maximum admin requests per second [default: as the brokers allow]
  order=strict             one entry in flight, so that none overtakes a rejected entry
  timeout=SECONDS          request timeout [default: 30]
  listener=NAME            advertised listener to use
  replicator-prefix=P      the brokers' replicatorPrefix [default: pulsar.repl]
  subscription-prefix=P    prefix of read-back subscriptions [default: the role]
  trust-name=true          accept #CLUSTER even if the cluster cannot confirm it
  connections=N            maximum producer connections per broker [default: 64]
For a source only:
  accept-filtered=true     skip the messages that an entry filter withholds
  accept-quota=true        subscribe even if the history fills a backlog quota
  payload-processors=none  assume that brokerEntryPayloadProcessors is empty")]
    Check(CheckArgs),
    /// Show or set the ensemble size and quorums of a region's new ledgers.
    ///
    /// The default is 3,3,2. --set stores them with the region, and creates the region if needed.
    /// Existing ledgers keep their quorums. With an ack quorum of 1, losing one bookie can lose
    /// acknowledged messages.
    #[command(after_help = "\
Examples:
  georepl quorums --region data/west
  georepl quorums --region zk://zk1:2181/ledgers#west --set 2,2,2")]
    Quorums {
        #[command(flatten)]
        at: RegionArg,
        /// Ensemble size, write quorum and ack quorum
        #[arg(long, value_name = "E,WQ,AQ", value_parser = quorums)]
        set: Option<Quorums>,
        #[command(flatten)]
        output: Output,
    },
    /// Show bookies, topics and cursors. Exits with 1 if any is unhealthy.
    ///
    /// With a Pulsar standby from --to or --config, it also compares both clusters, and exits with 1 unless that
    /// standby is ready for a failover.
    #[command(after_help = "\
Examples:
  georepl status --region data/west
  georepl status --region data/west orders --json
  georepl status --config georepl.toml --watch
  georepl status --region \"$WEST\" --to \"$EAST\" --match 'shop/*' --max-lag 30s")]
    Status {
        #[command(flatten)]
        at: RegionArg,
        /// Show it again every 2 s until interrupted. With --json, print one line each time
        #[arg(long)]
        watch: bool,
        /// Show each partition, instead of one line for those that are alike
        #[arg(long)]
        verbose: bool,
        /// Topics to show [default: all]
        #[arg(value_name = "TOPIC", value_parser = topic)]
        topics: Vec<String>,
        #[command(flatten)]
        matching: MatchArg,
        #[command(flatten)]
        standby: StandbyArgs,
        /// The Pulsar remotes of --config, for the commands of remedies
        #[arg(long, hide = true)]
        remote_address: Vec<Pulsar>,
        /// The plans of --config, as JSON
        #[arg(long, hide = true, value_parser = |text: &str| serde_json::from_str::<Configured>(text))]
        configured: Vec<Configured>,
        #[command(flatten)]
        output: Output,
    },
    /// Explain why replication is stalled. Exits with 1 if operator action is needed.
    ///
    /// If no replicator is running, it shows why the last one stopped.
    #[command(after_help = "\
Examples:
  georepl why --region data/west
  georepl why --region data/west orders --json")]
    Why(WhyArgs),
    /// Print topic internals as JSON, like `pulsar-admin topics stats-internal`.
    ///
    /// Without a topic, prints an object with one field per topic. A topic that does not open has
    /// an error instead of stats, and the exit code is 1.
    #[command(after_help = "\
Examples:
  georepl stats-internal --region data/west orders
  georepl stats-internal --region data/west > topics.json")]
    StatsInternal {
        #[command(flatten)]
        at: RegionArg,
        /// Topic name [default: all topics]
        #[arg(value_parser = topic)]
        topic: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Inspect, write, recover and delete ledgers.
    ///
    /// On a BookKeeper cluster, these commands cover the ledgers of all clients.
    #[command(subcommand)]
    Ledger(LedgerCommand),
    /// List, move, decommission and renew bookies.
    #[command(subcommand)]
    Bookie(BookieCommand),
    /// Restore lost and corrupt replicas.
    #[command(subcommand)]
    Autorecovery(RecoveryCommand),
    /// List, trim, terminate and delete topics, and set their retention.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// List, release and discard entries that replication has quarantined.
    #[command(subcommand)]
    Quarantine(QuarantineCommand),
    /// List the remotes of a region's topics, and remove one.
    #[command(subcommand)]
    Remote(RemoteCommand),
    /// Pause replication to a remote. The pause survives restarts, and topics keep their backlog.
    #[command(after_help = "\
Examples:
  georepl pause --region data/west orders --remote east
  georepl pause --region data/west --remote east")]
    Pause(PauseArgs),
    /// Resume a paused replication.
    #[command(after_help = "\
Examples:
  georepl resume --region data/west orders --remote east
  georepl resume --region data/west --remote east")]
    Resume(PauseArgs),
    /// Send again what a remote has lost, in all topics.
    ///
    /// It asks the remote what it has, and seeks each topic to the first lost entry. A daemon then sends
    /// the entries; without one, run replicate afterwards. It exits with 1 if it cannot ask about a topic.
    ///
    /// From a Pulsar source, it copies the selected topics again from the start, with all their partitions. It first
    /// deletes each at the remote, unless that has something which the source lacks, or an application has used it.
    #[command(after_help = "\
Examples:
  georepl resend --region data/west --remote east --dry-run
  georepl resend --region data/west --remote east --yes
  georepl resend --region \"$WEST\" --remote east --to \"$EAST\" shop/eu/orders --yes")]
    Resend {
        #[command(flatten)]
        of: PauseArgs,
        /// The remote's address. A region needs it only if no replication is running [default: the address in
        /// --config, or that of a region's last replication]
        #[arg(long, value_name = "ADDRESS", value_parser = OsStringValueParser::new().try_map(Remote::read))]
        to: Option<Remote>,
        #[command(flatten)]
        confirm: Confirmation,
    },
    /// Continue replicating after the source was restored from a backup.
    ///
    /// The command compares each topic with its copy at the remote, and seeks past the last entry that the remote has.
    /// Messages that were published since the restore are sent, so the producers may already be running. A topic that
    /// only the remote has continues when it is created again. The source does not get its lost messages back.
    ///
    /// A daemon then continues; without one, run replicate afterwards. The exit code is 1 if a topic cannot continue.
    #[command(after_help = "\
Examples:
  georepl rejoin --region data/west --remote east --dry-run
  georepl rejoin --region data/west --remote east --yes")]
    Rejoin {
        #[command(flatten)]
        of: PauseArgs,
        /// The remote's address. It is used only if no replication is running [default: the address in --config, or
        /// that of the last replication]
        #[arg(long, value_name = "ADDRESS", value_parser = OsStringValueParser::new().try_map(Remote::read))]
        to: Option<Remote>,
        #[command(flatten)]
        map: MapArg,
        #[command(flatten)]
        confirm: Confirmation,
    },
    /// Reset a replication cursor to a position or a time.
    #[command(after_help = "\
Examples:
  georepl seek --region data/west orders --remote east --to 3:17 --dry-run
  georepl seek --region data/west orders --remote east --to '2h ago' --dry-run
  georepl seek --region data/west orders --remote east --to earliest --yes")]
    Seek {
        #[command(flatten)]
        of: ReplicationArgs,
        /// The next entry to replicate: earliest, latest, LEDGER:ENTRY such as 3:17, or the first
        /// one published since a time such as 2026-03-01T12:00:00Z or '2h ago'
        #[arg(long, value_name = "POSITION", value_parser = seek_target)]
        to: Move,
        #[command(flatten)]
        confirm: Confirmation,
    },
    /// Skip the next entries of a replication backlog.
    #[command(after_help = "\
Examples:
  georepl skip --region data/west orders --remote east 1 --dry-run
  georepl skip --region data/west orders --remote east 1 --yes
  georepl skip --region 'pulsar://west?admin=http://west:8080#west' orders --remote east --gap --yes")]
    Skip {
        #[command(flatten)]
        of: ReplicationArgs,
        /// Number of entries to skip
        #[arg(value_name = "ENTRIES", value_parser = clap::value_parser!(u64).range(1..))]
        #[arg(required_unless_present = "gap")]
        entries: Option<u64>,
        /// Accept the gap that why reports, and skip no entry that still exists
        #[arg(long, conflicts_with = "entries")]
        gap: bool,
        #[command(flatten)]
        confirm: Confirmation,
    },
    /// Clear a replication backlog. Its entries are never sent.
    #[command(after_help = "\
Examples:
  georepl clear --region data/west orders --remote east --dry-run
  georepl clear --region data/west orders --remote east --yes")]
    Clear {
        #[command(flatten)]
        of: ReplicationArgs,
        #[command(flatten)]
        confirm: Confirmation,
    },
}

#[derive(Args)]
#[command(group = ArgGroup::new("selection").required(true))]
pub(crate) struct ReplicateArgs {
    /// Source: a directory, a BookKeeper cluster such as zk://host:2181/ledgers, or Pulsar at
    /// 'pulsar://host:6650?admin=http://host:8080#west'
    #[arg(long, value_name = "REGION", value_parser = location())]
    pub(crate) from: Location,
    /// Remote: another region, a peer such as georepl://host:7650, or Pulsar at pulsar://host:6650
    #[arg(long, value_name = "REMOTE", value_parser = OsStringValueParser::new().try_map(Remote::read))]
    pub(crate) to: Remote,
    /// Topics to replicate
    #[arg(value_name = "TOPIC", value_parser = topic, group = "selection")]
    pub(crate) topics: Vec<String>,
    /// Keep replicating new messages. With a single topic, exit if it needs an operator
    #[arg(long)]
    pub(crate) follow: bool,
    /// Quarantine an entry after N consecutive rejections, and a corrupt entry at once. An entry on
    /// unreachable bookies is always retried [default: such entries block the topic]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) quarantine_after: Option<u32>,
    /// Maximum entries per second for each topic
    #[arg(long, value_name = "N")]
    pub(crate) rate: Option<NonZeroU32>,
    /// Create missing topics in Pulsar, with the source's partition count. Needs ?admin=URL in the
    /// address. A Pulsar source implies it
    #[arg(long)]
    pub(crate) create_topics: bool,
    /// Replicate only shard I of N of a Pulsar source's selected partitions. Run one process for each
    /// of 1/N to N/N, and optionally standbys
    #[arg(long, value_name = "I/N")]
    pub(crate) shard: Option<georepl::manager::Shard>,
    #[command(flatten)]
    pub(crate) bookies: Box<BookieArgs>,
    #[command(flatten)]
    pub(crate) settings: Box<SettingsArgs>,
    /// Show each partition and each finding, instead of the totals and the worst
    #[arg(long)]
    pub(crate) verbose: bool,

    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args)]
pub(crate) struct WhyArgs {
    #[command(flatten)]
    pub(crate) at: RegionArg,
    /// Show each partition, instead of one line for those that are alike
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Topics to explain [default: all]
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) matching: MatchArg,
    /// The Pulsar remotes of --config, for the commands of remedies
    #[arg(long, hide = true)]
    pub(crate) remote_address: Vec<Pulsar>,
    /// The plans of --config, as JSON
    #[arg(long, hide = true, value_parser = |text: &str| serde_json::from_str::<Configured>(text))]
    pub(crate) configured: Vec<Configured>,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// A Pulsar cluster such as pulsar://host:6650, or a peer such as georepl://host:7650
    #[arg(long, value_name = "ADDRESS", required_unless_present = "from", value_parser = OsStringValueParser::new().try_map(Remote::read))]
    pub(crate) to: Option<Remote>,
    /// Source. With a region, message sizes and schemas are checked too. A Pulsar source can be
    /// checked without --to
    #[arg(long, value_name = "REGION", value_parser = location())]
    pub(crate) from: Option<Location>,
    /// Topics to check [default: all topics of --from]
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) matching: MatchArg,
    /// Show each finding by itself, also those that are ok
    #[arg(long, short)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) policies: super::settings::PolicyArgs,
    #[command(flatten)]
    pub(crate) map: MapArg,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Subcommand)]
pub(crate) enum BookieCommand {
    /// List the bookies, their state and how many ledgers use each.
    #[command(after_help = "Examples:\n  georepl bookie list --metadata zk://zk1:2181/ledgers")]
    List(Target),
    /// Move every replica off a stopped bookie. Exits with 1 if ledgers block that.
    ///
    /// On a BookKeeper cluster it then deletes the bookie's cookie. Run it again to resume.
    #[command(after_help = "\
Examples:
  georepl bookie decommission --metadata zk://zk1:2181/ledgers bookie3:3181 --dry-run
  georepl bookie decommission --metadata zk://zk1:2181/ledgers bookie3:3181 --yes")]
    Decommission(DecommissionArgs),
    /// Move a bookie's files to a directory on another disk.
    ///
    /// No process may have the region open. Symbolic links replace the files, so back the region up
    /// with cp -aL. To move them back, name the region's directory.
    #[command(after_help = "\
Examples:
  georepl bookie move --region data/west west-bookie-2 --to /mnt/disk2/georepl")]
    Move {
        #[command(flatten)]
        at: RegionArg,
        /// Bookie ID, as georepl status shows it
        bookie: String,
        /// Destination directory; created if needed
        #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().try_map(directory))]
        to: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Replace a bookie whose files are lost with an empty one.
    ///
    /// No process may have the region open, and the bookie's .redb file must be absent. Move a
    /// damaged one away and keep it. The .entries file is renamed to .entries.old-N when the region
    /// next opens. The region refuses the old files afterwards.
    #[command(after_help = "\
Examples:
  georepl ledger check --region data/west
  georepl bookie renew --region data/west west-bookie-2 --yes
  georepl autorecovery run --region data/west --once

The check shows whether other bookies have replicas of all lost entries, and the last command copies
them back. If too many bookies are lost for the region to open, renew just enough of them, run the
check, and then renew the others.")]
    Renew {
        #[command(flatten)]
        at: RegionArg,
        /// Bookie ID, as georepl status shows it
        bookie: String,
        /// Confirm; this cannot be undone
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        output: Output,
    },
}
