//! The flags of volume options, derived from [`VOLUME_OPTIONS`].

use std::collections::BTreeMap;
use std::marker::PhantomData;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use types::{OptionKind, OptionStorage, VOLUME_OPTIONS, VolumeOption, VolumeOptions};

/// The options that a command line sets. `C` is the command.
#[derive(Debug)]
pub struct OptionFlags<C> {
    /// The valid values that were given, by the names of their options.
    pub values: BTreeMap<String, String>,
    command: PhantomData<C>,
}

/// A command that takes volume options.
pub trait TakesOptions {
    /// The flag of an option, if the command has one.
    fn flag(option: &'static VolumeOption) -> Option<Arg>;
}

/// `volume create`: all options, with their defaults.
#[derive(Debug)]
pub struct OfNewVolume;

/// `volume set`: the changeable options.
#[derive(Debug)]
pub struct OfVolume;

/// `policy set`: the changeable options in the volume's row. The command declares the group `policy` and the flag `--path`.
#[derive(Debug)]
pub struct OfPolicy;

/// `backup restore`: all options except `block`, which the backup decides, without defaults.
#[derive(Debug)]
pub struct OfRestore;

/// `volume clone`: the options that say where the data lies, without defaults.
#[derive(Debug)]
pub struct OfClone;

/// `up`: the same for the volumes that it creates. Its `--node` is the name of the machine, which is also that of a strict volume.
#[derive(Debug)]
pub struct OfMounts;

impl TakesOptions for OfClone {
    fn flag(option: &'static VolumeOption) -> Option<Arg> {
        VolumeOptions::PLACEMENT
            .contains(&option.name)
            .then(|| with_value(option).help_heading("Placement options"))
    }
}

impl TakesOptions for OfMounts {
    fn flag(option: &'static VolumeOption) -> Option<Arg> {
        let flag = OfClone::flag(option).filter(|_| option.name != VolumeOptions::NODE)?;
        let help = format!("{}\n\nThe flag applies only to volumes that this command creates.", option.help);
        Some(flag.long_help(help).conflicts_with("run"))
    }
}

impl OfRestore {
    pub(super) const HEADING: &str = "Volume options";
}

impl TakesOptions for OfRestore {
    fn flag(option: &'static VolumeOption) -> Option<Arg> {
        (option.name != VolumeOptions::BLOCK).then(|| with_value(option).help_heading(OfRestore::HEADING))
    }
}

impl TakesOptions for OfNewVolume {
    fn flag(option: &'static VolumeOption) -> Option<Arg> {
        Some(match (option.kind, option.default) {
            (OptionKind::Boolean, "false") => described(option).action(ArgAction::SetTrue),
            (_, "") => with_value(option),
            (_, default) => with_value(option).default_value(default),
        })
    }
}

impl TakesOptions for OfVolume {
    fn flag(option: &'static VolumeOption) -> Option<Arg> {
        Some(match option.check_changeable() {
            Ok(()) => with_value(option),
            // The flag exists only so that its error can say why.
            Err(error) => described(option)
                .value_name(option.value_name)
                .hide(true)
                .value_parser(move |_: &str| Err::<String, _>(error.clone())),
        })
    }
}

impl TakesOptions for OfPolicy {
    fn flag(option: &'static VolumeOption) -> Option<Arg> {
        let flag = OfVolume::flag(option).filter(|_| option.storage == OptionStorage::Volume)?;
        Some(match (option.fixed, option.per_path) {
            (Some(_), _) => flag,
            (None, true) => flag.group("policy"),
            (None, false) => flag.group("policy").conflicts_with("path"),
        })
    }
}

fn described(option: &'static VolumeOption) -> Arg {
    let (summary, _) = option.help.split_once("\n\n").unwrap_or((option.help, ""));
    let fixed = if option.fixed.is_some() { "\n\nIt cannot be changed later." } else { "" };
    let flag = Arg::new(option.name).long(option.flag).help(summary.trim_end_matches('.'));
    flag.long_help(format!("{}{fixed}", option.help))
}

fn with_value(option: &'static VolumeOption) -> Arg {
    // A Volume resource repeats the settings of snapshots and the trash as they were written.
    let keeps_text = option.storage == OptionStorage::Retention;
    let check =
        move |text: &str| option.parse(text).map(|value| if keeps_text { text.to_owned() } else { value });
    described(option).value_name(option.value_name).value_parser(check)
}

impl<C: TakesOptions> clap::Args for OptionFlags<C> {
    fn augment_args(command: Command) -> Command {
        command.args(VOLUME_OPTIONS.iter().filter_map(C::flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<C: TakesOptions> clap::FromArgMatches for OptionFlags<C> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |option: &'static VolumeOption| {
            let flag = C::flag(option)
                .filter(|_| matches.value_source(option.name) == Some(ValueSource::CommandLine))?;
            let value = match flag.get_action() {
                ArgAction::SetTrue => true.to_string(),
                _ => matches.get_one::<String>(option.name)?.clone(),
            };
            Some((option.name.to_owned(), value))
        };
        Ok(OptionFlags { values: VOLUME_OPTIONS.iter().filter_map(given).collect(), command: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.values.extend(Self::from_arg_matches(matches)?.values);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use crate::args::{Args, Command, PolicyWhat, VolumeWhat};

    /// The options in a command line, as `name=value` separated by blanks.
    fn options(line: &str) -> Result<String, ErrorKind> {
        let args =
            Args::try_parse_from(format!("holdfast {line}").split(' ')).map_err(|error| error.kind())?;
        let values = match args.command {
            Command::Volume(args) => match args.what {
                VolumeWhat::Create { options, .. } => options.values,
                VolumeWhat::Set { options, .. } => options.values,
                VolumeWhat::Clone { placement, .. } => placement.values,
                other => panic!("{other:?}"),
            },
            Command::Policy(args) => match args.what {
                PolicyWhat::Set { options, .. } => options.values,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        Ok(Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={value}"))).join(" "))
    }

    #[test]
    fn each_command_takes_its_options_and_reports_only_those_given() {
        for (line, expected) in [
            ("volume create v", Ok("")),
            ("volume create --dedupe v --consistency strict", Ok("consistency=strict dedupe=true")),
            ("volume create --block v --size 1GiB", Ok("block=true")),
            ("volume set v --block true", Err(ErrorKind::ValueValidation)),
            ("volume create v --tier tape", Err(ErrorKind::ValueValidation)),
            ("volume set v --dedupe false --trash-retention 7d", Ok("dedupe=false trashRetention=7d")),
            ("volume set v --encryption none", Err(ErrorKind::ValueValidation)),
            ("volume create v --locality strict --node n.1", Ok("locality=strict node=n.1")),
            ("volume clone v w", Ok("")),
            ("volume clone v w --device-class HDD", Ok("deviceClass=hdd")),
            ("volume clone v w --compression lz4", Err(ErrorKind::UnknownArgument)),
            ("policy set v --path /a --device-class ssd", Ok("deviceClass=ssd")),
            ("policy set v --path /a --spread wide", Err(ErrorKind::ArgumentConflict)),
            ("policy set v --cold-redundancy none", Ok("coldRedundancy=none")),
            ("policy set v --path /a --compression lz4", Ok("compression=lz4")),
            ("policy set v --path /a --tier mirror", Err(ErrorKind::ArgumentConflict)),
            ("policy set v --path /a", Err(ErrorKind::MissingRequiredArgument)),
            ("policy set v --encryption none", Err(ErrorKind::ValueValidation)),
        ] {
            assert_eq!(options(line), expected.map(str::to_owned), "{line}");
        }
    }
}
