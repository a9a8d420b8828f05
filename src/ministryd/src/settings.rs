//! Reading and writing `ministryd.toml`.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use ministry_types::settings::{NodeSettings, SETTINGS_FILE};
use ministry_types::small_file;
use ministry_types::text::PathText;

use crate::cli::SettingFlags;
use crate::failure::Failure;

/// Loads the settings: flags override the file, and the file overrides the defaults.
pub fn load(
    data: &Path,
    config: Option<&Path>,
    flags: &SettingFlags,
) -> Result<NodeSettings, Failure> {
    let path = config.map_or_else(|| data.join(SETTINGS_FILE), PathBuf::from);
    let mut settings = match std::fs::File::open(&path).and_then(small_file::text) {
        Ok(text) => parse(&text)
            .with_context(|| format!("invalid settings file {}", path.text()))
            .map_err(Failure::usage)?,
        // Every setting has a default or can come from a flag.
        Err(error) if error.kind() == io::ErrorKind::NotFound && config.is_none() => {
            NodeSettings::default()
        }
        Err(error) => {
            let error = anyhow!("cannot read the settings file {}: {error}", path.text());
            return Err(Failure::usage(error));
        }
    };
    flags.apply(&mut settings);
    check(&settings, data)?;
    Ok(settings)
}

/// Checks rules that the types cannot express, and what the settings require of the data folder.
pub fn check(settings: &NodeSettings, data: &Path) -> Result<(), Failure> {
    settings.check().map_err(Failure::usage)?;
    if settings.require_encryption {
        ministry_telemetry::encryption::require(data).map_err(Failure::usage)?;
    }
    ministry_telemetry::logging::check_filter(&settings.log).map_err(Failure::usage)
}

/// Checks that the cache fits into the machine. A node only warns of this, because the cache fills only on use.
pub fn check_cache(cache_mib: u32) -> anyhow::Result<()> {
    match ministry_telemetry::memory::limits().first().map(|machine| machine.total >> 20) {
        Some(memory_mib) if u64::from(cache_mib) > memory_mib => Err(anyhow!(
            "state_cache_mib is {cache_mib} MiB, but this machine has {memory_mib} MiB of memory: \
             give a smaller size, such as \"1G\", or 0 for the default"
        )),
        _ => Ok(()),
    }
}

/// Parses a settings file. An error is one line with the line number.
pub fn parse(text: &str) -> anyhow::Result<NodeSettings> {
    toml::from_str(text).map_err(|error| {
        let place = error.span().map_or(String::new(), |span| {
            let before = text.get(..span.start).unwrap_or(text);
            format!("line {}: ", before.matches('\n').count() + 1)
        });
        anyhow!("{place}{}", error.message().lines().collect::<Vec<_>>().join(" "))
    })
}

/// Formats the settings that differ from the defaults.
pub fn write(settings: &NodeSettings) -> anyhow::Result<String> {
    let table = |settings: &NodeSettings| toml::Table::try_from(settings);
    let mut differing = table(settings)?;
    for (name, default) in table(&NodeSettings::default())? {
        if differing.get(&name) == Some(&default) {
            differing.remove(&name);
        }
    }
    let note = "# Changes to the defaults; all settings: deploy/config/ministryd.toml\n";
    Ok(format!("{note}{}", toml::to_string(&differing)?))
}

/// Returns the failure domain: the configured label, or else the host name.
pub fn failure_domain(settings: &NodeSettings) -> String {
    if settings.failure_domain.is_empty() {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    } else {
        settings.failure_domain.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENTED: &str = include_str!("../../../deploy/config/ministryd.toml");

    /// Returns the documented file with the settings that have no default uncommented.
    fn uncommented() -> String {
        let names = [
            "# advertise =",
            "# metrics =",
            "# prometheus =",
            "# cpu_budget =",
            "# storage_weight =",
            "# log_file =",
        ];
        let line = |line: &'static str| match names.iter().any(|name| line.starts_with(name)) {
            true => line.trim_start_matches("# "),
            false => line,
        };
        DOCUMENTED.lines().map(|text| line(text).to_owned() + "\n").collect()
    }

    #[test]
    fn the_documented_file_is_the_defaults() {
        assert_eq!(parse(DOCUMENTED).unwrap(), NodeSettings::default());
    }

    #[test]
    fn every_setting_is_documented() {
        let all = parse(&uncommented()).unwrap();
        let names: Vec<String> = toml::Table::try_from(&all).unwrap().keys().cloned().collect();
        assert_eq!(names.len(), 20, "a new setting belongs into the documented file: {names:?}");
        all.check().unwrap();
        let absent = toml::Table::try_from(NodeSettings::default()).unwrap().len();
        assert_eq!(absent, 14, "settings with a default stand without '#'");
    }

    #[test]
    fn what_is_written_reads_back() {
        let settings = parse(&uncommented()).unwrap();
        assert_eq!(parse(&write(&settings).unwrap()).unwrap(), settings);
        let default = write(&NodeSettings::default()).unwrap();
        assert_eq!(default.lines().count(), 1, "only what differs: {default}");
    }

    #[test]
    fn times_and_sizes_take_units() {
        let recovery = |name: &str, value: &str| parse(&format!("[recovery]\n{name} = {value}"));
        for (name, with_unit, number, fraction) in [
            ("move_data_after", "'11m'", "660", "'500ms'"),
            ("slow_disk_milliseconds", "'2s'", "2000", "'1us'"),
            ("copy_mib_per_second", "'1G'", "1024", "'1K'"),
        ] {
            assert_eq!(recovery(name, with_unit).unwrap(), recovery(name, number).unwrap());
            for wrong in [fraction, "-1", "4294967296", "'soon'"] {
                assert!(
                    recovery(name, wrong).unwrap_err().to_string().starts_with("line 2"),
                    "{wrong}"
                );
            }
        }
    }

    #[test]
    fn a_wrong_file_is_refused_with_the_line() {
        for (text, line) in [
            ("listen = 5\n", "line 1"),
            ("log = \"info\"\nlistn = \"10.0.0.1:7400\"\n", "line 2"),
            ("\n\nstorage_weight = \"much\"\n", "line 3"),
            ("log = \"info\nmetrics = 5\n", "line 1"),
            ("\u{0}\u{1}\u{2}", "line 1"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(line), "{text:?}: {error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }
}
