//! The commands on regions.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Subcommand};

use super::ledger::{LedgerCommand, quorums};
use super::quarantine::QuarantineCommand;
use super::topic::{TopicCommand, topic};
use crate::config::{Location, Pulsar, Remote};
use crate::control::protocol::{Consent, Quorums, Run, Start, Until};

/// A command on a region.
#[derive(Subcommand)]
pub(crate) enum RegionCommand {
    /// Publishes lines, one message each; begins the region if there is none.
    ///
    /// It ends when every line is durable. It waits when storage or a backlog quota says so.
    #[command(after_help = "\
Examples:
  georepl publish --region data/west orders --input orders.log
  seq 1000 | georepl publish --region data/west orders
  georepl publish --region data/west persistent://acme/eu/orders --json < orders.log")]
    Publish {
        #[command(flatten)]
        place: Place,
        /// The topic; a short name is one in persistent://public/default
        #[arg(value_parser = topic)]
        topic: String,
        /// A file with one message a line, `-` for standard input
        #[arg(long, value_name = "FILE", default_value = "-")]
        input: PathBuf,
        /// Strip a UTF-8 byte order mark and the \r of CRLF line endings [default: keep them]
        #[arg(long)]
        text: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Prints messages, one a line, without leaving a trace.
    #[command(after_help = "\
Examples:
  georepl consume --region data/west orders
  georepl consume --region data/west orders --from latest --follow
  georepl consume --region data/west orders --from 3:17 --count 10 --json")]
    Consume {
        #[command(flatten)]
        place: Place,
        /// The topic
        #[arg(value_parser = topic)]
        topic: String,
        /// Where to begin: earliest, latest, or a position such as 3:17
        #[arg(long, value_name = "PLACE", default_value = "earliest")]
        from: Start,
        /// Wait for more at the end, until interrupted
        #[arg(long)]
        follow: bool,
        /// Stop after this many messages
        #[arg(long, value_name = "N")]
        count: Option<u64>,
        #[command(flatten)]
        output: Output,
    },
    /// Holds a region and serves the other commands until it is interrupted; begins the region if
    /// there is none.
    #[command(after_help = "\
Examples:
  georepl serve --region data/west
Ctrl-C or SIGTERM lets commands that are under way come to their end; a second one cuts them off.")]
    Serve {
        #[command(flatten)]
        place: Place,
    },
    /// Replicates topics to another region or to Apache Pulsar, until everything is there.
    ///
    /// If another process holds the first region, that process does it. The second region is
    /// begun if there is none. A topic that fails, or is not there, keeps no other from its end; the
    /// exit status is 1 then. With --follow a topic that is not there is replicated once it is. If
    /// none of the topics is there, nothing is begun.
    #[command(after_help = "\
Examples:
  georepl replicate --from data/west --to data/east orders
  georepl replicate --from data/west --to data/east orders payments --follow
  georepl replicate --from data/west --to data/east orders --quarantine-after 3
  georepl replicate --from data/west --to zk://zk1:2181,zk2:2181/ledgers#east orders
  georepl replicate --from data/west --to pulsar://east.example:6650#east orders --follow
A region on Apache BookKeeper may be open on several machines; a topic is open on one of them at a
time. georepl check --help lists what an address of Pulsar may say.")]
    Replicate(ReplicateArgs),
    /// Says what would fail if topics were replicated to Apache Pulsar; sends and creates nothing.
    ///
    /// Exit status 1 if something would fail, 3 if the cluster is not reached.
    #[command(after_help = "\
Examples:
  georepl check --to pulsar://east.example:6650
  georepl check --to pulsar://east.example:6650 orders payments
  georepl check --from data/west --to 'pulsar://east.example?admin=http://east.example:8080#east'

Behind `?` in the address, with `&` between them; a PLACE is file:PATH or env:NAME:
  token=PLACE            the token to log in with
  ca=PLACE               for pulsar+ssl://, those who vouch for the brokers, in PEM
  cert=PLACE, key=PLACE  this client's certificate and its key, in PEM
  admin=URL              the admin API, to check policies and to create topics
  order=strict           one entry at a time, so that a refused one is never overtaken
  timeout=SECONDS        for each request, 5 by default
  listener=NAME          which of the brokers' advertised listeners to use
  replicator-prefix=P    the brokers' replicatorPrefix, pulsar.repl by default
  subscription-prefix=P  start of read-back subscription names, the role by default
  trust-name=true        accept the name after `#` when the cluster cannot confirm it
  connections=N          the most producer connections to one broker, 64 by default
Behind `#` the cluster's name; without it the cluster is asked.")]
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
        place: Place,
        /// Ensemble size, write quorum and ack quorum
        #[arg(long, value_name = "E,WQ,AQ", value_parser = quorums)]
        set: Option<Quorums>,
        #[command(flatten)]
        output: Output,
    },
    /// Shows bookies, topics and cursors; exit status 1 if something is missing or has failed.
    #[command(after_help = "\
Examples:
  georepl status --region data/west
  georepl status --region data/west orders --json")]
    Status {
        #[command(flatten)]
        place: Place,
        /// Only these topics
        #[arg(value_name = "TOPIC", value_parser = topic)]
        topics: Vec<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Says why topics do not get on to their remotes; exit status 1 if one waits for an operator.
    ///
    /// Where no replicator runs, it says why the last one stopped, if it did not come to its end.
    #[command(after_help = "\
Examples:
  georepl why --region data/west
  georepl why --region data/west orders --json")]
    Why {
        #[command(flatten)]
        place: Place,
        /// Only these topics
        #[arg(value_name = "TOPIC", value_parser = topic)]
        topics: Vec<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Prints the state of a topic as JSON, by the names of Pulsar's `topics stats-internal`; without
    /// one, of all topics by their names.
    #[command(after_help = "\
Examples:
  georepl stats-internal --region data/west orders
  georepl stats-internal --region data/west > topics.json
Exit status 1 if there is a topic that cannot be opened; it has an error in the place of its state.")]
    StatsInternal {
        #[command(flatten)]
        place: Place,
        /// Only this topic
        #[arg(value_parser = topic)]
        topic: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Looks at ledgers, writes, recovers and deletes them.
    #[command(subcommand)]
    Ledger(LedgerCommand),
    /// Replaces bookies whose files are lost.
    #[command(subcommand)]
    Bookie(BookieCommand),
    /// Lists, trims and ends topics.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Looks at entries that replication has passed over, and settles what becomes of them.
    #[command(subcommand)]
    Quarantine(QuarantineCommand),
    /// Lets the replication to a remote go on from somewhere else.
    #[command(after_help = "\
Examples:
  georepl seek --region data/west orders --remote east --to 3:17 --dry-run
  georepl seek --region data/west orders --remote east --to earliest --yes")]
    Seek {
        #[command(flatten)]
        place: Place,
        /// The topic
        #[arg(value_parser = topic)]
        topic: String,
        /// The remote region's name
        #[arg(long, value_name = "NAME")]
        remote: String,
        /// earliest, latest, or the position of the next entry to replicate, such as 3:17
        #[arg(long, value_name = "PLACE")]
        to: Start,
        #[command(flatten)]
        rule: Rule,
        #[command(flatten)]
        output: Output,
    },
    /// Passes over the next entries that are not replicated to a remote.
    #[command(after_help = "\
Examples:
  georepl skip --region data/west orders --remote east 1 --dry-run
  georepl skip --region data/west orders --remote east 1 --yes")]
    Skip {
        #[command(flatten)]
        place: Place,
        /// The topic
        #[arg(value_parser = topic)]
        topic: String,
        /// The remote region's name
        #[arg(long, value_name = "NAME")]
        remote: String,
        /// How many entries
        #[arg(value_name = "ENTRIES", value_parser = clap::value_parser!(u64).range(1..))]
        entries: u64,
        #[command(flatten)]
        rule: Rule,
        #[command(flatten)]
        output: Output,
    },
    /// Passes over everything that is not replicated to a remote.
    #[command(after_help = "\
Examples:
  georepl clear --region data/west orders --remote east --dry-run
  georepl clear --region data/west orders --remote east --yes")]
    Clear {
        #[command(flatten)]
        place: Place,
        /// The topic
        #[arg(value_parser = topic)]
        topic: String,
        /// The remote region's name
        #[arg(long, value_name = "NAME")]
        remote: String,
        #[command(flatten)]
        rule: Rule,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Args)]
pub(crate) struct ReplicateArgs {
    /// The region that has the topics: a directory, or an address such as zk://host:2181/ledgers
    #[arg(long, value_name = "PLACE", value_parser = location())]
    pub(crate) from: Location,
    /// Where they are replicated to: a region, likewise, or Apache Pulsar, as pulsar://host:6650
    #[arg(long, value_name = "PLACE", value_parser = OsStringValueParser::new().try_map(Remote::read))]
    pub(crate) to: Remote,
    /// The topics
    #[arg(required = true, value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    /// Go on with what is published later, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
    /// Put an entry into quarantine that is refused so often in a row, and one that is no message
    /// or of which no copy is good at once, and go on with the others [default: it blocks them].
    /// One whose bookies do not answer is waited for in any case
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) quarantine_after: Option<u32>,
    /// Send at most so many entries of each topic in a second
    #[arg(long, value_name = "N")]
    pub(crate) rate: Option<NonZeroU32>,
    /// Create topics that Pulsar does not have, with as many partitions as here; its address
    /// needs ?admin=URL
    #[arg(long)]
    pub(crate) create_topics: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// The cluster, such as pulsar://host:6650
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) to: Pulsar,
    /// The region that has the topics. With it, the sizes and schemas of their messages are checked
    #[arg(long, value_name = "PLACE", value_parser = location())]
    pub(crate) from: Option<Location>,
    /// The topics [default: all of --from]
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// A command on bookies.
#[derive(Subcommand)]
pub(crate) enum BookieCommand {
    /// Lets a bookie whose file is lost begin again, empty; its old file is refused from then on.
    ///
    /// Nobody may hold the region, and the file must not be there: move a damaged one away, and keep it.
    #[command(after_help = "\
Examples:
  georepl ledger check --region data/west
  georepl bookie renew --region data/west west-bookie-2 --yes
  georepl ledger check --region data/west
The first check says whether other bookies hold copies of all that the lost file had, the second
one what has too few copies now. If so many are lost that the region does not open, nothing can be
checked before it does: renew just enough of them, check, and renew the others.")]
    Renew {
        #[command(flatten)]
        place: Place,
        /// The bookie
        bookie: String,
        /// It is meant, although it cannot be undone
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        output: Output,
    },
}

/// Where the region is.
#[derive(Args)]
pub(crate) struct Place {
    /// The region: a directory, or the address of a cluster of Apache BookKeeper such as
    /// zk://host:2181/ledgers, with #NAME behind it to begin one there
    #[arg(long, value_name = "PLACE", value_parser = location())]
    pub(crate) region: Location,
}

pub(super) fn location() -> impl TypedValueParser<Value = Location> {
    OsStringValueParser::new().try_map(Location::read)
}

/// How the outcome is printed.
#[derive(Args)]
pub(crate) struct Output {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Whether a change is made.
#[derive(Args)]
pub(crate) struct Rule {
    /// Only say what would happen
    #[arg(long)]
    dry_run: bool,
    /// It is meant, although entries are sent again, passed over or deleted
    #[arg(long)]
    yes: bool,
}

impl Rule {
    pub(crate) fn run(&self) -> Run {
        if self.dry_run { Run::Dry } else { Run::Real }
    }

    pub(crate) fn consent(&self) -> Consent {
        consent(self.yes)
    }
}

pub(crate) fn consent(yes: bool) -> Consent {
    if yes { Consent::Given } else { Consent::Missing }
}

pub(crate) fn until(follow: bool) -> Until {
    if follow { Until::Told } else { Until::End }
}
