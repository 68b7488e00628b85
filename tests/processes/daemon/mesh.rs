//! Three daemons replicate to each other over TLS while processes and links fail.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use georepl_tests::certificates::Authority;
use georepl_tests::daemon::{Daemon, topic_path, until};
use georepl_tests::http::Client;
use georepl_tests::link::Link;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::config;
use crate::{BINARY, Site, assert_ok, run as run_command};

const NAMES: [&str; 3] = ["west", "east", "north"];
const TOPICS: [&str; 2] = ["orders", "payments"];
/// This daemon is never killed, so that a leak adds up.
const SURVIVOR: usize = 2;
const BATCH: usize = 10;
/// Where the survivor's anonymous memory levels off, in the `checked` profile with two worker threads.
const PLATEAU_KIB: u64 = 43 << 10;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    Cut,
    HalfOpen,
    Slow,
    Reload,
    RotateCertificates,
    /// A region loses all its data, and is restored from another.
    Lose,
}

/// Publishes batches to one daemon. It never repeats a message, so any repeat is georepl's.
struct Publisher {
    shared: Arc<Load>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct Load {
    /// `None` while the daemon is down, because another process may get its port.
    client: Mutex<Option<Client>>,
    /// By topic.
    acknowledged: Mutex<[Vec<String>; 2]>,
    stop: AtomicBool,
}

/// What has been read from one topic of one region.
#[derive(Clone, Default)]
struct Stored {
    next: Option<String>,
    /// By origin, in the stored order.
    messages: [Vec<String>; 3],
}

struct Mesh {
    daemons: Vec<Daemon>,
    publishers: Vec<Publisher>,
    /// By source and destination.
    links: BTreeMap<(usize, usize), Link>,
    /// By region and topic.
    copies: [[Stored; 2]; 3],
    authority: Authority,
    random: fastrand::Rng,
    /// The survivor's anonymous KiB and open files after each fault.
    usage: Vec<[u64; 2]>,
    restoring: Option<usize>,
    site: Site,
}

impl Publisher {
    fn start(origin: usize) -> Self {
        let shared = Arc::<Load>::default();
        let load = shared.clone();
        let thread = std::thread::spawn(move || {
            for batch in (0..).take_while(|_| !load.stop.load(Ordering::Relaxed)) {
                std::thread::sleep(Duration::from_millis(100));
                let Some(client) = load.client.lock().clone() else { continue };
                let topic = batch % TOPICS.len();
                let payloads: Vec<_> =
                    (0..BATCH).map(|n| format!("{origin} {batch:07} {n} {:080}", 0)).collect();
                let body = Value::from_iter(payloads.iter().map(|it| json!({ "payload": it })));
                let request = format!("POST {}/messages", topic_path(TOPICS[topic]));
                if client.try_send(&request, &body.to_string()).is_ok_and(|it| it.status == 200) {
                    load.acknowledged.lock()[topic].extend(payloads);
                }
            }
        });
        Self { shared, thread }
    }

    fn counts(&self) -> [usize; 2] {
        self.shared.acknowledged.lock().each_ref().map(Vec::len)
    }

    fn wait_for_batches(&self, batches: usize) {
        let total = || self.counts().iter().sum::<usize>();
        let goal = total() + batches * BATCH;
        until("acknowledgements", || (total() >= goal).then_some(()));
    }
}

impl Mesh {
    fn start() -> Self {
        let pairs = (0..3).flat_map(|from| (0..3).map(move |to| (from, to)));
        let mut mesh = Self {
            daemons: Vec::new(),
            publishers: (0..3).map(Publisher::start).collect(),
            links: pairs.filter(|(from, to)| from != to).map(|pair| (pair, Link::open())).collect(),
            copies: Default::default(),
            authority: Authority::new(),
            random: fastrand::Rng::with_seed(1),
            usage: Vec::new(),
            restoring: None,
            site: Site::new(),
        };
        mesh.trust(&[&mesh.authority]);
        mesh.issue_certificates();
        for region in 0..3 {
            mesh.daemons.push(mesh.launch(region));
        }
        mesh
    }

    fn url(&self, from: usize, to: usize, directory: &str) -> String {
        let (name, address) = (NAMES[to], self.links[&(from, to)].address);
        format!(
            "georepl+tls://{address}?ca=file:{directory}ca.pem&cert=file:{directory}cert.pem\
             &key=file:{directory}key.pem&server-name={name}&timeout=3&keepalive=2"
        )
    }

    /// There are no rules to or from the region that is being restored.
    fn tables(&self, region: usize, window_entries: u32) -> String {
        let mut listener = "[listener]\nlisten = '127.0.0.1:0'\nca = 'file:ca.pem'\n\
             cert = 'file:cert.pem'\nkey = 'file:key.pem'\n[listener.allow]\n"
            .to_owned();
        let mut remotes = String::new();
        for to in (0..3).filter(|to| *to != region) {
            let (name, url) = (NAMES[to], self.url(region, to, ""));
            listener += &format!("{name} = {TOPICS:?}\n");
            if self.restoring.is_none_or(|restoring| ![region, to].contains(&restoring)) {
                remotes += &format!(
                    "[remote.{name}]\nurl = '{url}'\nmax_retry_delay = '500ms'\n\
                     window_entries = {window_entries}\n[[rule]]\nmatch = '*'\nto = '{name}'\n"
                );
            }
        }
        // Small caches are full early, so that their growth is not taken for a leak.
        let caches = "bookie_cache = '1MiB'\nentry_cache = '1MiB'";
        format!("[limits]\n{caches}\n{listener}{remotes}")
    }

    fn daemon(&self, region: usize) -> Daemon {
        let config = config(NAMES[region], &self.tables(region, 1_000));
        Daemon::start(BINARY, &self.site.beside(NAMES[region]), &config)
    }

    fn launch(&self, region: usize) -> Daemon {
        let daemon = self.daemon(region);
        self.route(region, Some(&daemon));
        daemon
    }

    fn route(&self, region: usize, daemon: Option<&Daemon>) {
        let inbound = self.links.iter().filter(|((_, to), _)| *to == region);
        inbound.for_each(|(_, link)| link.lead_to(daemon.map(Daemon::listener)));
        *self.publishers[region].shared.client.lock() = daemon.map(Daemon::http);
    }

    fn write(&self, name: &str, file: &str, text: &str) {
        let directory = self.site.beside(name);
        fs::create_dir_all(&directory).expect("the directory is writable");
        fs::write(directory.join("new"), text).expect("the directory is writable");
        fs::rename(directory.join("new"), directory.join(file)).expect("the directory is writable");
    }

    fn trust(&self, authorities: &[&Authority]) {
        let bundle: String = authorities.iter().map(|it| it.pem()).collect();
        NAMES.iter().for_each(|name| self.write(name, "ca.pem", &bundle));
    }

    fn issue_certificates(&self) {
        for name in NAMES {
            let (cert, key) = self.authority.issue(&[name]);
            self.write(name, "cert.pem", &cert);
            self.write(name, "key.pem", &key);
        }
    }

    /// A fault lasts until a healthy daemon has acknowledged a number of batches.
    fn inject(&mut self, fault: Fault) {
        let from = self.random.usize(0..3);
        let to = (from + self.random.usize(1..3)) % 3;
        let link = self.links[&(from, to)].clone();
        eprintln!("{fault:?} from {} to {}", NAMES[from], NAMES[to]);
        match fault {
            Fault::Kill => {
                let victim = if from == SURVIVOR { to } else { from };
                // Its sends are in flight for longer.
                self.links[&(victim, SURVIVOR)].slow_down();
                self.publishers[victim].wait_for_batches(5);
                self.daemons[victim].stop("KILL");
                self.route(victim, None);
                self.publishers[SURVIVOR].wait_for_batches(5);
                self.daemons[victim] = self.launch(victim);
            }
            Fault::Freeze => {
                self.daemons[to].signal("STOP");
                self.publishers[from].wait_for_batches(self.random.usize(10..80));
                self.daemons[to].signal("CONT");
            }
            Fault::Cut => {
                link.cut();
                self.publishers[from].wait_for_batches(15);
            }
            Fault::HalfOpen => link.silence(),
            Fault::Slow => {
                link.slow_down();
                self.publishers[from].wait_for_batches(25);
            }
            Fault::Reload => {
                assert!(self.daemons[from].reload("region = ").contains("changed nothing"));
                // A new window size restarts the replications.
                let tables = self.tables(from, 1_001 + self.usage.len() as u32);
                let result = self.daemons[from].reload(&config(NAMES[from], &tables));
                assert!(result.contains("restarted=4"), "{result}");
            }
            Fault::Lose if from == SURVIVOR => self.lose(to, from),
            Fault::Lose => self.lose(from, to),
            Fault::RotateCertificates => {
                let old = std::mem::replace(&mut self.authority, Authority::new());
                self.trust(&[&old, &self.authority]);
                self.issue_certificates();
                self.trust(&[&self.authority]);
                // New handshakes succeed only with the new certificates.
                self.links.values().for_each(Link::cut);
            }
        }
        self.links.values().for_each(Link::restore);
        self.wait_for_fresh_messages();
        self.usage.push(usage(self.daemons[SURVIVOR].id()));
    }

    /// The restorer is behind the third region on the victim's messages, and ahead on its own.
    fn lose(&mut self, victim: usize, restorer: usize) {
        let third = 3 - victim - restorer;
        for pair in [(victim, restorer), (restorer, third)] {
            self.links[&pair].lead_to(None);
            self.links[&pair].cut();
        }
        self.publishers[victim].wait_for_batches(4);
        self.wait_for_messages_of(victim, third);
        self.daemons[victim].stop("KILL");
        self.route(victim, None);
        fs::remove_dir_all(self.site.region_of(NAMES[victim])).expect("the region exists");

        self.restoring = Some(victim);
        self.reload(restorer);
        self.reload(third);
        self.daemons[victim] = self.daemon(victim);
        self.links.values().for_each(Link::restore);
        self.links[&(restorer, victim)].lead_to(Some(self.daemons[victim].listener()));
        let from = self.site.region_of(NAMES[restorer]);
        let to = self.url(
            restorer,
            victim,
            &format!("{}/", self.site.beside(NAMES[restorer]).display()),
        );
        assert_ok(&run_command(&["replicate", "--from", &from, "--to", &to, "--all", "--restore"]));

        // Only messages that no other region had received are lost with the region.
        for (topic, name) in TOPICS.iter().enumerate() {
            let held = [restorer, third]
                .map(|it| self.daemons[it].read_from(name, &mut "earliest".to_owned()));
            let held: HashSet<_> = held.iter().flatten().collect();
            self.publishers[victim].shared.acknowledged.lock()[topic]
                .retain(|it| held.contains(it));
        }
        self.restoring = None;
        self.copies = Default::default();
        for region in 0..3 {
            self.reload(region);
            let inbound = self.links.iter().filter(|((_, to), _)| *to == region);
            inbound.for_each(|(_, link)| link.lead_to(Some(self.daemons[region].listener())));
        }
        // New messages would overtake the returned ones, and the audit checks the order.
        self.wait_for_messages_of(victim, victim);
        self.wait_for_messages_of(victim, restorer);
        self.route(victim, Some(&self.daemons[victim]));
    }

    fn reload(&self, region: usize) {
        let result =
            self.daemons[region].reload(&config(NAMES[region], &self.tables(region, 1_000)));
        assert!(result.contains("reloaded"), "{result}");
    }

    /// Waits until a region has every message that the origin has acknowledged so far.
    fn wait_for_messages_of(&mut self, origin: usize, region: usize) {
        let latest = self.publishers[origin]
            .shared
            .acknowledged
            .lock()
            .each_ref()
            .map(|it| it.last().cloned());
        until("the messages of one origin", || {
            self.read();
            let has = |topic: usize| {
                self.copies[region][topic].messages[origin].last() >= latest[topic].as_ref()
            };
            (0..TOPICS.len()).all(has).then_some(())
        });
    }

    /// Waits until every region has messages that each daemon acknowledges from now on.
    fn wait_for_fresh_messages(&mut self) {
        self.publishers.iter().for_each(|publisher| publisher.wait_for_batches(3));
        let latest =
            |it: &Publisher| it.shared.acknowledged.lock().each_ref().map(|it| it.last().cloned());
        let latest: Vec<_> = self.publishers.iter().map(latest).collect();
        until("every link to deliver", || {
            self.read();
            let has_latest = |(topic, copy): (usize, &Stored)| {
                (0..3).all(|origin| copy.messages[origin].last() >= latest[origin][topic].as_ref())
            };
            self.copies.iter().all(|topics| topics.iter().enumerate().all(has_latest)).then_some(())
        });
    }

    fn read(&mut self) {
        for (daemon, copies) in self.daemons.iter().zip(&mut self.copies) {
            for (topic, copy) in TOPICS.iter().zip(copies) {
                let next = copy.next.get_or_insert_with(|| "earliest".to_owned());
                for message in daemon.read_from(topic, next) {
                    copy.messages[message[..1].parse::<usize>().expect("an origin")].push(message);
                }
            }
        }
    }

    fn audit(&mut self) {
        self.wait_for_fresh_messages();
        let loads = self.publishers.drain(..).map(|Publisher { shared, thread }| {
            shared.stop.store(true, Ordering::Relaxed);
            thread.join().expect("the publisher does not panic");
            shared
        });
        let loads: Vec<_> = loads.collect();
        for daemon in &self.daemons {
            until("an empty backlog", || {
                let why = daemon.http().send("GET /v1/why").json();
                why.as_array().expect("a list").iter().all(|it| it["backlog"] == 0).then_some(())
            });
        }
        // Everything is read again, in case a crash has removed what was read before it.
        self.copies = Default::default();
        self.read();
        for (origin, load) in loads.iter().enumerate() {
            for (topic, acknowledged) in load.acknowledged.lock().iter().enumerate() {
                let what = format!("{} from {}", TOPICS[topic], NAMES[origin]);
                let stored = &self.copies[origin][topic].messages[origin];
                assert!(stored.is_sorted_by(|a, b| a < b), "{what}: repeated or out of order");
                let present: HashSet<_> = stored.iter().collect();
                assert_eq!(acknowledged.iter().find(|it| !present.contains(it)), None, "{what}");
                for (name, copies) in NAMES.iter().zip(&self.copies) {
                    let copy = &copies[topic].messages[origin];
                    assert_eq!(
                        copy.iter().zip(stored).find(|(a, b)| a != b),
                        None,
                        "{what} in {name}"
                    );
                    assert_eq!(copy.len(), stored.len(), "{what} in {name}");
                }
                eprintln!("{what}: {} acknowledged, {} stored", acknowledged.len(), stored.len());
            }
        }
        self.daemons.iter_mut().for_each(|daemon| assert!(daemon.stop("TERM").success()));
    }
}

/// A process's anonymous KiB and open files. It leaves out the binary's pages, which the kernel evicts.
fn usage(process: u32) -> [u64; 2] {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let anonymous = status
        .lines()
        .find_map(|it| it.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
    let files = fs::read_dir(format!("/proc/{process}/fd")).map_or(0, Iterator::count);
    [anonymous.unwrap_or(0), files as u64]
}

/// Injects every fault in each round, for at least one round and at least `duration`.
fn run(duration: Duration) -> Vec<[u64; 2]> {
    use Fault::*;
    let (mut mesh, start) = (Mesh::start(), Instant::now());
    mesh.wait_for_fresh_messages();
    while mesh.usage.is_empty() || start.elapsed() < duration {
        for fault in [Kill, Freeze, Lose, Cut, HalfOpen, Slow, Reload, RotateCertificates, Kill] {
            mesh.inject(fault);
        }
    }
    mesh.audit();
    std::mem::take(&mut mesh.usage)
}

#[test]
fn every_acknowledged_message_is_everywhere_once_and_in_order() {
    let mut mesh = Mesh::start();
    mesh.wait_for_fresh_messages();
    mesh.inject(Fault::Kill);
    mesh.inject(Fault::Cut);
    mesh.audit();
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_every_acknowledged_message_is_everywhere_once_and_in_order() {
    run(Duration::from_secs(40));
}

#[test]
#[ignore = "slow: .ci/full mesh"]
fn memory_and_file_descriptors_stay_flat() {
    let seconds = std::env::var("GEOREPL_MESH_SECONDS").map_or(30 * 60, |it| it.parse().unwrap());
    let usage = run(Duration::from_secs(seconds));
    let median = |quarter: usize, column: usize| {
        let rows = &usage[usage.len() * quarter / 4..usage.len() * (quarter + 1) / 4];
        let mut values: Vec<_> = rows.iter().map(|row| row[column]).collect();
        values.sort_unstable();
        values[values.len() / 2]
    };
    let [memory, files] = [0, 1].map(|column| [0, 1, 2, 3].map(|quarter| median(quarter, column)));
    eprintln!("medians by quarter: {memory:?} KiB anonymous, {files:?} open files");
    // The rise to the plateau takes most of the run, so an earlier quarter is no baseline.
    assert!((1..=PLATEAU_KIB + PLATEAU_KIB / 5).contains(&memory[3]), "{memory:?} KiB");
    assert!(files[1] > 0 && files[3] <= files[1] + 4, "{files:?} open files");
}
