//! The command line.

use std::path::PathBuf;

use cairn_core_types::config::MasterConfig;
use cairn_core_types::time::Span;

use crate::Result;
use crate::phases::Phase;

pub(crate) const USAGE: &str = "\
Measures the real master with emulated chunkservers and mounts, in virtual time. Build it with --release.

Usage: cairn-scale [OPTIONS]

  --servers N         Chunkservers, each with 12 disks [default: 100]
  --racks N           Racks [default: 20]
  --mounts N          Mounts [default: 200]
  --files N           Files, each with one chunk of 64 MiB and three replicas [default: 200000]
  --masters N         1 or 3 [default: 3]
  --phases A,B        What follows the start, always in this order [default: all]:
                      idle, load, checkpoint, lose-rack, failover, lose-server, add-servers
  --idle-seconds N    Duration of the idle phase [default: 30]
  --seconds N         Duration of the load, and of each measurement of a copy rate [default: 10]
  --outage-seconds N  How long the rack is down [default: 30]
  --limit-seconds N   A phase stops waiting for a condition after this time [default: 120]
  --cache DIR         Keep generated catalogs in DIR, and reuse them
  --json FILE         Also write the results to FILE
  --compare FILE      Compare the cost of requests with the JSON results of another run
  --verbose           Print the masters' log messages
";

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) servers: usize,
    pub(crate) racks: usize,
    pub(crate) mounts: usize,
    pub(crate) files: u64,
    pub(crate) masters: usize,
    pub(crate) phases: Vec<Phase>,
    pub(crate) idle: Span,
    pub(crate) window: Span,
    pub(crate) outage: Span,
    pub(crate) limit: Span,
    pub(crate) cache: Option<PathBuf>,
    pub(crate) json: Option<PathBuf>,
    pub(crate) compare: Option<PathBuf>,
    pub(crate) is_verbose: bool,
    pub(crate) config: MasterConfig,
    /// The virtual duration of every step, in place of its processor time. It makes a run deterministic.
    pub(crate) fixed_step: Option<Span>,
}

impl Options {
    pub(crate) fn parse(arguments: &[String]) -> Result<Options> {
        let mut options = Options {
            servers: 100,
            racks: 20,
            mounts: 200,
            files: 200_000,
            masters: 3,
            phases: Phase::OPTIONAL.to_vec(),
            idle: Span::from_ms(30_000),
            window: Span::from_ms(10_000),
            outage: Span::from_ms(30_000),
            limit: Span::from_ms(120_000),
            cache: None,
            json: None,
            compare: None,
            is_verbose: false,
            config: MasterConfig::default(),
            fixed_step: None,
        };
        let mut arguments = arguments.iter();
        while let Some(flag) = arguments.next() {
            if flag == "--verbose" {
                options.is_verbose = true;
                continue;
            }
            let value = arguments.next().ok_or(format!("{flag} needs a value; see --help"))?;
            options.set(flag, value).map_err(|error| format!("{flag} {value}: {error}; see --help"))?;
        }
        if options.servers < 4 || options.racks < 3 || ![1, 3].contains(&options.masters) {
            return Err("the benchmark needs at least 4 chunkservers and 3 racks, and 1 or 3 masters".into());
        }
        options.racks = options.racks.min(options.servers);
        options.phases.retain(|phase| *phase != Phase::Failover || options.masters > 1);
        Ok(options)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<()> {
        let number = || value.parse::<std::num::NonZeroUsize>().map(usize::from);
        let seconds = || number().map(|seconds| Span::from_ms((seconds as u64).saturating_mul(1_000)));
        match flag {
            "--servers" => self.servers = number()?,
            "--racks" => self.racks = number()?,
            "--mounts" => self.mounts = number()?,
            "--files" => self.files = number()? as u64,
            "--masters" => self.masters = number()?,
            "--idle-seconds" => self.idle = seconds()?,
            "--seconds" => self.window = seconds()?,
            "--outage-seconds" => self.outage = seconds()?,
            "--limit-seconds" => self.limit = seconds()?,
            "--cache" => self.cache = Some(value.into()),
            "--json" => self.json = Some(value.into()),
            "--compare" => self.compare = Some(value.into()),
            "--phases" => {
                let find = |name| Phase::OPTIONAL.into_iter().find(|phase| phase.name() == name);
                let names = value.split(',').filter(|name| *name != Phase::Start.name());
                self.phases = names.map(find).collect::<Option<_>>().ok_or("unknown phase")?;
            }
            _ => return Err("unknown option".into()),
        }
        Ok(())
    }
}
