//! Takes the source's name, the remote and the topics from the flags, or else from a daemon's configuration.

use georepl::__private::Failover;
use georepl::manager::{Manager, PulsarTarget};
use georepl::{Admin, Error};

use crate::cli::args::{FailoverArgs, consent};
use crate::config::file::{Config, Damage, Salvaged};
use crate::config::{Location, Pulsar, Remote};
use crate::control::protocol::{Renames, Run};
use crate::control::say;

/// Also returns whether a valid file has the whole plan.
pub(super) fn of(args: FailoverArgs) -> Result<(Failover, bool), Error> {
    let file = args.config.as_deref().map(Salvaged::read).transpose()?;
    if let Some(error) = file.as_ref().and_then(|file| file.error.as_ref()) {
        say(format_args!("warning: {error}"));
    }
    if let (Some(file), None) = (&file, &args.remote) {
        file.refuse(Damage::Tables, "name the remote")?;
    }
    let config = file.as_ref().map(|file| &file.config);
    let to = remote(args.remote.as_deref(), config)?;
    let name = to.name().filter(|_| to.has_admin()).ok_or_else(|| {
        Error::invalid("failover needs admin=URL and #NAME in the remote's address")
    })?;

    let plan = config.and_then(|config| config.plan(name));

    let mut renames = Renames::from(args.map);
    renames.0.extend(plan.iter().flat_map(|plan| plan.map.0.clone()));
    renames.0.sort();
    renames.0.dedup();
    let shared = plan
        .iter()
        .flat_map(|plan| plan.carry.shared_namespaces.clone())
        .chain(args.shared.namespaces);

    // `--except` alone narrows the rules.
    let mut globs = args.matching.globs().and(&args.topics);
    if let Some(file) = file.as_ref().filter(|_| globs.matching.iter().all(|glob| glob == "*")) {
        file.refuse(Damage::Exceptions, "select the topics with --match")?;
        let unruled =
            || Error::invalid(format!("no rule sends topics to {name}; select them with --match"));
        globs.planned.push(
            plan.as_ref().filter(|plan| !plan.rules.is_empty()).ok_or_else(unruled)?.selection(),
        );
    }
    let has_plan = plan.is_some() && file.as_ref().is_some_and(|file| file.error.is_none());
    let failover = Failover {
        from: source_name(args.source.as_deref(), config)?,
        is_name_typed: args.source.as_deref().is_some_and(is_name),
        listing: Admin::new(Manager::for_pulsar(to.source()?)),
        remote: PulsarTarget::new(to.remote(None)?)
            .map(renames.parse()?)
            .named(name)
            .shared_namespaces(shared),
        patterns: globs.parse()?,
        mode: if args.dry_run { Run::Dry } else { Run::Real }.mode(consent(args.yes)),
    };
    Ok((failover, has_plan))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.contains(['/', '?', '#', '=', '@'])
}

fn address(flag: &str, text: &str) -> Result<Pulsar, Error> {
    text.parse().map_err(|why| Error::invalid(format!("invalid {flag}: {why}")))
}

fn source_name(given: Option<&str>, config: Option<&Config>) -> Result<String, Error> {
    let name = match (given, config.map(|it| &it.region.0)) {
        (Some(name), _) if is_name(name) => Some(name.to_owned()),
        (Some(text), _) => address("--from", text)?.name().map(Into::into),
        (None, Some(Location::Pulsar(source))) => source.name().map(Into::into),
        (None, _) => None,
    };
    name.ok_or_else(|| {
        Error::invalid("failover needs the name of a Pulsar source, such as --from west")
    })
}

fn remote(given: Option<&str>, config: Option<&Config>) -> Result<Pulsar, Error> {
    let config = match (given, config) {
        (_, Some(config)) if given.is_none_or(is_name) => config,
        (Some(text), _) => return address("--to", text),
        (None, _) => {
            return Err(Error::invalid("failover needs --to ADDRESS, or a daemon's --config FILE"));
        }
    };
    let clusters = config.remotes.iter().filter_map(|(name, table)| match &table.url.0 {
        Remote::Pulsar(to) => Some((name.as_str(), to)),
        _ => None,
    });
    match Vec::from_iter(clusters.clone().filter(|(name, _)| given.is_none_or(|it| it == *name)))[..]
    {
        [(name, to)] => Ok(to.with_name(name)),
        _ => {
            let names = Vec::from_iter(clusters.map(|(name, _)| name)).join(", ");
            Err(Error::invalid(format!(
                "give --to an address, or one of the configuration's Pulsar remotes: [{names}]"
            )))
        }
    }
}
