//! Completes the derived command: `--config` wherever it applies, and the grouped list of commands.

use std::fmt::Write;

use clap::{Arg, Command, CommandFactory, ValueHint};

use super::Cli;
use super::names::source_flag;

const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Replication",
        &[
            "migrate",
            "check",
            "replicate",
            "verify",
            "cutover",
            "failover",
            "pause",
            "resume",
            "remote",
        ],
    ),
    ("Daemon", &["run", "reload", "serve"]),
    ("Diagnosis", &["status", "why", "stats-internal"]),
    ("Message", &["publish", "consume", "topic"]),
    ("Backlog", &["resend", "rejoin", "seek", "skip", "clear", "quarantine"]),
    ("Storage", &["quorums", "bookie", "ledger", "autorecovery"]),
    ("Other", &["demo", "completions", "man"]),
];

/// The whole command line.
pub(crate) fn command() -> Command {
    let command = with_config(Cli::command());
    let (style, mut list) = (*command.get_styles().get_header(), String::new());
    for (group, names) in GROUPS {
        let _ = writeln!(list, "{style}{group} commands:{style:#}");
        for it in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = it.get_about().map(ToString::to_string).unwrap_or_default();
            let first = about.split(". ").next().unwrap_or_default().trim_end_matches('.');
            let _ = writeln!(list, "  {:<15} {first}", it.get_name());
        }
        list.push('\n');
    }
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// [`expand`](super::expand) has used the flag by the time that clap sees it.
fn with_config(command: Command) -> Command {
    if source_flag(&command).is_none() || command.get_arguments().any(|it| it.get_id() == "config")
    {
        return command.mut_subcommands(with_config);
    }
    let help = "A daemon's configuration file, which supplies the region, the remotes and the topics [env: GEOREPL_CONFIG]";
    let config =
        Arg::new("config").long("config").value_name("FILE").value_hint(ValueHint::FilePath);
    command.arg(config.value_parser(clap::value_parser!(std::path::PathBuf)).help(help))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|it| it.1).copied());
        let command = command();
        let mut all = Vec::from_iter(command.get_subcommands().map(Command::get_name));
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
        command.debug_assert();
    }
}
