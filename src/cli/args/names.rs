//! Fills in the region, the remote and the topics from a configuration file or the environment.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::Command;
use georepl::__private::Carry;
use georepl::manager::Rename;
use georepl::{Error, Region};

use super::selection::{self, Given};
use crate::config::file::{Config, Damage, Salvaged};
use crate::config::plan::Plan;
use crate::config::{Location, Remote};
use crate::control::protocol::{Configured, StandbyRequest};
use crate::control::say;

/// The flag with which a command takes its region.
pub(super) fn source_flag(command: &Command) -> Option<&'static str> {
    let has = |id| command.get_arguments().any(|it| it.get_id() == id);
    if has("region") { Some("--region") } else { (has("from") && has("to")).then_some("--from") }
}

/// The arguments after the subcommand's name.
struct Flags(Vec<OsString>);

impl Flags {
    /// The indexes of a flag with its value, and that value.
    fn find(&self, flag: &str) -> Option<(std::ops::Range<usize>, OsString)> {
        self.0.iter().take_while(|it| *it != "--").enumerate().find_map(|(at, arg)| {
            match arg.as_bytes().strip_prefix(flag.as_bytes())? {
                [] => Some((
                    at..self.0.len().min(at + 2),
                    self.0.get(at + 1).cloned().unwrap_or_default(),
                )),
                [b'=', value @ ..] => Some((at..at + 1, OsStr::from_bytes(value).into())),
                _ => None,
            }
        })
    }

    fn has(&self, flag: &str) -> bool {
        self.find(flag).is_some()
    }

    /// The value of `--to` with its indexes, unless that is an address.
    fn remote_name(&self) -> Option<(std::ops::Range<usize>, String)> {
        let (at, value) = self.find("--to")?;
        let is_name =
            |text: &String| !text.is_empty() && !text.contains('/') && !text.starts_with('.');
        Some((at, value.into_string().ok().filter(is_name)?))
    }

    fn set(&mut self, flag: &str) {
        if !self.has(flag) {
            self.0.insert(0, flag.into());
        }
    }

    /// Adds the flags with which a command carries what the plan of a Pulsar source does.
    fn carry(&mut self, command: &str, plan: &Plan) {
        let Carry { policies, permissions, shared_namespaces, .. } = &plan.carry;
        let flags: &[_] = match command {
            "check" | "cutover" if *policies => {
                &[("--policies", true), ("--permissions", *permissions)]
            }
            "migrate" => &[
                ("--no-permissions", *policies && !permissions),
                ("--forward", plan.rules.iter().any(|rule| rule.forward)),
            ],
            _ => return,
        };
        flags.iter().filter(|(_, is_set)| *is_set).for_each(|(flag, _)| self.set(flag));
        shared_namespaces.iter().for_each(|name| self.add("--shared-namespace", name));
    }

    fn add(&mut self, flag: &str, value: impl AsRef<OsStr>) {
        self.0.insert(0, OsString::from_iter([flag.as_ref(), "=".as_ref(), value.as_ref()]));
    }
}

/// The process's arguments with what they leave out. A flag outranks the environment.
pub(crate) fn expand(
    mut command: &Command,
    mut args: Vec<OsString>,
) -> Result<Vec<OsString>, Error> {
    // `--config` may also come before the subcommand.
    let leading = Flags(args.iter().skip(1).cloned().collect()).find("--config");
    let leading = leading.filter(|it| it.0.start == 0);
    let config = leading.map_or_else(Vec::new, |it| args.drain(1..=it.0.end).collect());
    let mut depth = args.len().min(1);
    while let Some(next) = args.get(depth).and_then(|it| command.find_subcommand(it)) {
        (command, depth) = (next, depth + 1);
    }
    // Without a subcommand, the parser should report what stands in its place.
    let config = if command.has_subcommands() { Vec::new() } else { config };
    let mut flags = Flags([config, args.split_off(depth)].concat());
    if !(flags.has("--help") || flags.has("-h")) {
        fill(command, &mut flags)?;
    }
    Ok([args, flags.0].concat())
}

fn fill(command: &Command, flags: &mut Flags) -> Result<(), Error> {
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty());
    let given = flags.find("--config").map(|it| it.1);
    if given.as_ref().is_some_and(|it| it.is_empty()) {
        return Err(Error::invalid("--config needs the path of a file"));
    }
    let path = given.clone().or_else(|| variable("GEOREPL_CONFIG")).map(PathBuf::from);
    if let (None, Some(path), "run" | "reload") = (&given, &path, command.get_name())
        && command.get_arguments().any(|it| it.get_id() == "config")
        && !(source_flag(command).is_some()
            && (flags.has("--region") || variable("GEOREPL_REGION").is_some()))
    {
        flags.add("--config", path);
    }
    let is_address = |it: (_, OsString)| it.1.as_bytes().contains(&b'/');
    if let (None, Some(path), "failover") = (&given, &path, command.get_name())
        && !(flags.has("--from") && flags.find("--to").is_some_and(is_address))
    {
        flags.add("--config", path);
    }
    let Some(source) = source_flag(command) else { return Ok(()) };
    let to = flags.find("--to").filter(|_| source == "--from");
    // `check` needs no source for a Pulsar address.
    let is_complete = flags.has(source)
        || flags.has("--metadata")
        || (command.get_name() == "check"
            && given.is_none()
            && to
                .as_ref()
                .is_some_and(|it| matches!(Remote::read(it.1.clone()), Ok(Remote::Pulsar(_)))));
    let region = variable("GEOREPL_REGION").filter(|_| given.is_none());
    let address = to.as_ref().and_then(|it| Remote::read(it.1.clone()).ok());
    let mut name = to.as_ref().and_then(|_| flags.remote_name());
    let is_needed = given.is_some() || name.is_some() || !(is_complete || region.is_some());
    let file =
        path.filter(|_| is_needed).map(|path| File::read(path, command.get_name())).transpose()?;
    // The rules are those of the file's own source.
    let own_file = file.as_ref().filter(|file| match flags.find(source) {
        Some((_, given)) => file.has_source(given),
        None => !is_complete && region.is_none(),
    });
    if let (Some(file), None, "check" | "verify" | "cutover" | "migrate") =
        (own_file, &to, command.get_name())
        && let Some((only, plan)) = file.only_plan()?
        && !(command.get_name() == "check" && matches!(plan.to, Remote::Region(_)))
    {
        flags.add("--to", only);
        name = flags.remote_name();
    }
    let mut remote =
        address.as_ref().filter(|_| name.is_none()).and_then(|to| Some(to.name()?.to_owned()));
    if let (Some(file), Some(Remote::Region(Location::Directory(path))), None) =
        (&file, &address, &name)
        && command.get_name() == "replicate"
        && !is_complete
    {
        file.refuse_namesake(path)?;
    }
    if let Some((file, (at, name))) = file.as_ref().zip(name) {
        // Only these invocations had no meaning without a configuration.
        let is_new = given.is_some() || !is_complete;
        if let Some(address) = file.remote(&name, is_new)? {
            flags.0.drain(at);
            flags.add("--to", address);
            file.supply_mapping(&name, flags)?;
            if file.salvaged.config.remotes[&name].create_topics
                && command.get_name() == "replicate"
            {
                flags.set("--create-topics");
            }
            remote = Some(name);
        }
    }
    if let (Some(file), Some((_, name)), "resend" | "rejoin") =
        (&file, flags.find("--remote"), command.get_name())
        && !flags.has("--to")
        && let Some(address) = name.to_str().and_then(|name| file.address_to_ask(name))
    {
        flags.add("--to", address);
        if command.get_name() == "rejoin" {
            file.supply_mapping(&name.to_string_lossy(), flags)?;
        }
    }
    match (region, &file) {
        _ if is_complete => {}
        (Some(region), _) => flags.add(source, region),
        (None, Some(file)) => {
            flags.add(source, file.locate("region", &file.salvaged.config.region.0)?);
            if let Some(bookies) = &file.salvaged.config.from_bookies
                && command.get_arguments().any(|it| it.get_id() == "from_bookies")
                && !flags.has("--from-bookies")
            {
                flags.add("--from-bookies", bookies.0.0.to_string());
                let rate = file.salvaged.config.bookie_bytes_per_second;
                if let Some(rate) = rate.filter(|_| !flags.has("--bookie-byte-rate")) {
                    flags.add("--bookie-byte-rate", rate.bytes().to_string());
                }
            }
        }
        (None, None) => {}
    }
    let selection = selection::from_environment(command, &Given::parse(command, &flags.0));
    flags.0.splice(..0, selection);
    own_file.map_or(Ok(()), |file| file.supply_plan(command, remote, flags))
}

struct File {
    path: PathBuf,
    salvaged: Salvaged,
}

impl File {
    fn read(path: PathBuf, command: &str) -> Result<Self, Error> {
        let salvaged = Salvaged::read(&path)?;
        // It does not need the daemon, and a mistyped key would change what it sends.
        if matches!(command, "replicate" | "migrate") {
            Config::read(&path)?;
        }
        // The daemon must learn of a failed reload, for its log and its metric.
        if let Some(error) = salvaged.error.as_ref().filter(|_| command != "reload") {
            say(format_args!("warning: {error}"));
        }
        Ok(Self { path, salvaged })
    }

    fn has_source(&self, address: OsString) -> bool {
        match (Location::read(address), &self.salvaged.config.region.0) {
            (Ok(Location::Pulsar(given)), Location::Pulsar(own)) => given.name() == own.name(),
            (Ok(given), own) => given == *own,
            (Err(_), _) => false,
        }
    }

    /// `None` unless the file has exactly one remote.
    fn only_plan(&self) -> Result<Option<(&str, Plan)>, Error> {
        self.salvaged.refuse(Damage::Tables, "name the remote")?;
        let mut plans = self.salvaged.config.plans();
        Ok(plans.next().filter(|_| plans.next().is_none()))
    }

    /// Adds the `map` of one of the file's remotes.
    fn supply_mapping(&self, remote: &str, flags: &mut Flags) -> Result<(), Error> {
        let config = &self.salvaged.config;
        for rename in &config.remotes[remote].map.0 {
            let key = format!("remote.{remote}.map");
            rename.parse::<Rename>().map_err(|why| config.error(&key, why))?;
            let is_given =
                |word: &OsString| *word == **rename || *word == *format!("--map={rename}");
            if !flags.0.iter().any(is_given) {
                flags.add("--map", rename);
            }
        }
        Ok(())
    }

    /// Adds the rules' topics, and what the `remote` of the command carries.
    fn supply_plan(
        &self,
        command: &Command,
        mut remote: Option<String>,
        flags: &mut Flags,
    ) -> Result<(), Error> {
        let (config, given) = (&self.salvaged.config, Given::parse(command, &flags.0));
        let is_pulsar = matches!(config.region.0, Location::Pulsar(_));
        let (is_for_all, intolerable) = match command.get_name() {
            // A region's report has all its topics.
            "status" | "why" if is_pulsar => (true, Damage::Tables),
            "check" | "verify" => (!flags.has("--to"), Damage::Tables),
            "cutover" | "migrate" => (false, Damage::Exceptions),
            "remove" => {
                remote = given.values("remote").pop();
                if remote.is_none()
                    && let Some((only, _)) = self.only_plan()?
                {
                    flags.0.insert(0, only.into());
                    remote = Some(only.into());
                }
                (false, Damage::Exceptions)
            }
            _ => return Ok(()),
        };
        if matches!(command.get_name(), "status" | "why") && is_pulsar {
            self.supply_remotes(command.get_name() == "status", flags)?;
        }
        if !given.has_selection() {
            self.salvaged.refuse(intolerable, "select the topics with --match")?;
        }
        let plans =
            config.plans().filter(|(name, _)| is_for_all || remote.as_deref() == Some(name));
        let plans = Vec::from_iter(plans.map(|(_, plan)| plan));
        if let ([plan], false, true) = (&plans[..], is_for_all, is_pulsar) {
            flags.carry(command.get_name(), plan);
        }
        flags.0.splice(
            ..0,
            selection::from_rules(&Vec::from_iter(plans.iter().map(Plan::selection)), &given),
        );
        Ok(())
    }

    /// Adds each remote's plan, and the addresses of the Pulsar remotes. For a command that `judges` standbys, it also
    /// adds the standbys among those remotes.
    fn supply_remotes(&self, judges: bool, flags: &mut Flags) -> Result<(), Error> {
        let named = flags.remote_name().filter(|_| judges);
        if let Some((at, name)) = &named {
            self.remote(name, true)?;
            flags.0.drain(at.clone());
        }
        let has_address = flags.has("--to");
        for (name, plan) in self.salvaged.config.plans() {
            let configured = Configured { remote: name.into(), plan: plan.selection() };
            flags.add("--configured", serde_json::json!(configured).to_string());
            let is_named = named.as_ref().map(|(_, named)| named == name);
            let Remote::Pulsar(to) = &plan.to else {
                if is_named == Some(true) {
                    return Err(Error::invalid(format!(
                        "{name} is no Pulsar cluster, so it is no standby"
                    )));
                }
                continue;
            };
            let to = to.with_name(name);
            flags.add("--remote-address", to.to_string());
            let has_sync = !plan.carry.subscriptions.is_empty() && !plan.rules.is_empty();
            if judges && is_named.unwrap_or(has_sync && !has_address) {
                let standby = StandbyRequest { to, plan: Some(plan.selection()), max_lag: None };
                flags.add("--standby", serde_json::json!(standby).to_string());
            }
        }
        Ok(())
    }

    /// A region with a remote's name would move that remote's cursors.
    fn refuse_namesake(&self, directory: &Path) -> Result<(), Error> {
        let name =
            Region::name_in(directory).or_else(|| Some(directory.file_name()?.to_str()?.into()));
        match name.and_then(|it| self.salvaged.config.remotes.get_key_value(&it)) {
            Some((name, table))
                if !matches!(table.url.0, Remote::Region(Location::Directory(_))) =>
            {
                Err(Error::invalid(format!(
                    "a region named {name} would take the cursors of the remote {name} in {}; use a directory of another name",
                    self.path.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// The address of a remote. `None` if the name is that of a directory.
    fn remote(&self, name: &str, is_new: bool) -> Result<Option<PathBuf>, Error> {
        let (file, exists) = (self.path.display(), Path::new(name).exists());
        let Some(table) = self.salvaged.config.remotes.get(name) else {
            let known =
                Vec::from_iter(self.salvaged.config.remotes.keys().map(String::as_str)).join(", ");
            // The address parser explains a host without its scheme, and repeats no secret.
            return match is_new && !exists && Region::check_name(name).is_ok() {
                true => Err(Error::invalid(format!(
                    "{file} has no remote {name}; use one of [{known}], an address, or ./{name} for a new directory"
                ))),
                false => Ok(None),
            };
        };
        let key = format!("remote.{name}.url");
        if let Some(other) = table.url.0.name().filter(|it| *it != name) {
            return Err(self
                .salvaged
                .config
                .error(&key, format!("the address names the cluster {other}, not {name}")));
        }
        let is_region = Region::name_in(name.as_ref()).is_some();
        if is_region && !is_new {
            return Ok(None);
        }
        let address = match &table.url.0 {
            Remote::Pulsar(to) => to.with_name(name).to_string().into(),
            Remote::Peer(to) => to.with_name(name).to_string().into(),
            Remote::Region(to @ Location::Cluster(it)) if it.name().is_none() => {
                format!("{to}#{name}").into()
            }
            Remote::Region(to) => self.locate(&key, to)?,
        };
        if matches!(table.url.0, Remote::Region(Location::Directory(_)))
            && !Region::name_in(&address).map_or_else(|| address.ends_with(name), |it| it == name)
        {
            return Err(self.salvaged.config.error(
                &key,
                format!("the directory has no region {name}; start the daemon, which creates it"),
            ));
        }
        if (is_region || (exists && !is_new))
            && address.canonicalize().ok() != Path::new(name).canonicalize().ok()
        {
            return Err(Error::invalid(format!(
                "{name} is both a remote in {file} and a directory here; run this in another directory, or give the remote's address"
            )));
        }
        Ok(Some(address))
    }

    /// It does not fail, because a running daemon asks its remotes without it.
    fn address_to_ask(&self, name: &str) -> Option<PathBuf> {
        let remote = &self.salvaged.config.remotes.get(name)?.url.0;
        Some(match remote {
            Remote::Region(location) if let Ok(path) = self.locate(name, location) => path,
            _ => remote.address_as(name).into(),
        })
    }

    /// A relative path in the file is meant for the daemon's working directory, which is unknown.
    fn locate(&self, key: &str, location: &Location) -> Result<PathBuf, Error> {
        let path = match location {
            Location::Directory(path) if path.is_relative() => path,
            _ => return Ok(location.clone().into()),
        };
        let beside = self.path.parent().unwrap_or_else(|| Path::new("")).join(path);
        let found =
            [path, &beside].map(|it| Region::name_in(it).and_then(|_| it.canonicalize().ok()));
        match found {
            [Some(here), other] if other.as_ref().is_none_or(|it| *it == here) => Ok(here),
            [None, Some(beside)] => Ok(beside),
            _ => Err(self.salvaged.config.error(
                key,
                "the path is relative, and leads to no single region from here or from the file's \
                 directory; make it absolute, or start the daemon and run this in its working directory",
            )),
        }
    }
}
