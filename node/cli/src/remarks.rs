//! Says how the times and sizes of a command line were read, where the user may have meant others.

use std::collections::BTreeSet;

use clap::{ArgMatches, Command};
use starling_node::units;

/// The remarks on the options of a command and its subcommands. The name of an option's value tells
/// its kind, so no option has to ask for them.
pub(crate) fn of(command: &Command, matches: &ArgMatches) -> BTreeSet<String> {
    let inner = matches
        .subcommand()
        .and_then(|(name, matches)| Some(of(command.find_subcommand(name)?, matches)));
    let mut remarks = inner.unwrap_or_default();
    for option in command.get_arguments() {
        let (Some(name), Some([kind])) = (option.get_long(), option.get_value_names()) else {
            continue;
        };
        let Ok(Some(values)) = matches.try_get_raw(option.get_id().as_str()) else { continue };
        for value in values {
            let text = value.to_string_lossy();
            let read = match kind.as_str() {
                "TIME" | "WHEN" | "PLACE" => units::duration_remark(text.trim_end_matches(" ago")),
                "SIZE" => units::size_remark(text.trim_end_matches("/s")),
                _ => None,
            };
            remarks.extend(read.map(|read| format!("--{name} {text} is read as {read}")));
        }
    }
    remarks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;

    #[test]
    fn months_are_named_once_and_only_in_times() {
        for (line, count) in [
            ("starling put k v --ttl 6M", 1),
            ("starling keyspace alter a --log-age 6M --history-age 6M --log-size 6M", 2),
            ("starling get k --timeout 6M", 1),
            ("starling changes --from 6M", 1),
            ("starling put 6M 6M --ttl 6m", 0),
        ] {
            let mut command = Cli::documented();
            let matches = command.try_get_matches_from_mut(line.split(' ')).unwrap();
            let remarks = of(&command, &matches);
            assert_eq!(remarks.len(), count, "{line}");
            assert!(remarks.iter().all(|it| it.contains("6M is read as 182days")), "{remarks:?}");
        }
    }
}
