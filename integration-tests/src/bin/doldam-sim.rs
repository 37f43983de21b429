//! Runs simulations from the command line: `doldam-sim --seed N [--trace]` replays one seed, and `--seeds A..B` runs a
//! range of seeds.

use std::fmt::Debug;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Instant;

use doldam_integration_tests::simulation::group::patterns::Pattern;
use doldam_integration_tests::simulation::limits::Limits;
use doldam_integration_tests::simulation::outage::{Outage, Outages};
use doldam_integration_tests::simulation::schedule::FAULT_KINDS;
use doldam_integration_tests::simulation::settings::NAMENODE_COUNTS;
use doldam_integration_tests::simulation::{Options, Run, run};
use doldam_runtime::planted::{Bug, Safeguard};

const USAGE: &str = "\
doldam-sim: a whole cluster under one seed

  --seed N       replay one seed and print its whole trace if it fails
  --seeds A..B   run the seeds from A to B, B excluded, and print those that fail
  --trace        print the whole trace of --seed in any case
  --namenodes N  start with 1, 3 or 5 namenodes; by default the seed decides
  --hadoop BOOL  run with (true) or without (false) Hadoop clients; by default the seed decides
  --mixed        run the mixed workload: all features, an administrator, and power failures after a writer dies
  --secured      with --mixed: add Kerberos logins and delegation tokens; such a run does not replay exactly
  --encrypted    like --secured, and the datanodes encrypt their data directories
  --fault NAME   replace the seed's mix of faults by this kind
  --pattern NAME inject only this pattern of faults into a group of namenodes
  --limits WHICH shrink no limit (normal), all (tiny), or the one with this name; by default the seed decides
  --shared-hosts BOOL
                 put several datanodes on a host (true) or one (false); by default the seed decides
  --outage NAME  run only this lasting outage, or none; by default the seed selects two
  --plain        the same as --limits normal --shared-hosts false --outage none
  --no-recovery  end each run with the faults, without the recovery and the final verification
  --only-automatic-work
                 with --mixed: run only the last phases, with nearly full disks, wrong clocks and restores
  --bug NAME     plant a bug
  --without NAME turn off a safeguard
";

/// The parsed command line.
struct Arguments {
    seeds: Range<u64>,
    trace: bool,
    options: Options,
}

/// Parses the command line. Returns `None` for any invalid argument. If a typo were ignored, the run could pass without
/// testing any seed, or without enabling the requested deliberate bug.
fn parse(mut words: impl Iterator<Item = String>) -> Option<Arguments> {
    let mut asked = Arguments { seeds: 0..0, trace: false, options: Options::new(0) };
    while let Some(word) = words.next() {
        match word.as_str() {
            "--seed" => {
                let seed: u64 = words.next()?.parse().ok()?;
                asked.seeds = seed..seed.checked_add(1)?;
            }
            "--seeds" => {
                let text = words.next()?;
                let (from, to) = text.split_once("..")?;
                asked.seeds = from.parse().ok()?..to.parse().ok()?;
            }
            "--trace" => asked.trace = true,
            "--no-recovery" => asked.options.skips_recovery = true,
            "--only-automatic-work" => asked.options.only_automatic_work = true,
            "--mixed" => asked.options.mixed = true,
            "--secured" => asked.options.secured = true,
            "--encrypted" => (asked.options.secured, asked.options.encrypted) = (true, true),
            "--hadoop" => asked.options.hadoop = Some(words.next()?.parse().ok()?),
            "--plain" => asked.options = asked.options.plain(),
            "--shared-hosts" => asked.options.shares_hosts = Some(words.next()?.parse().ok()?),
            "--limits" => asked.options.limits = parse_limits(words.next()?)?,
            "--outage" => asked.options.outages = parse_outages(&words.next()?)?,
            "--bug" => asked.options.bug = Some(named(Bug::ALL, &words.next()?)?),
            "--without" => asked.options.without = Some(*named(Safeguard::ALL, &words.next()?)?),
            "--fault" => asked.options.fault = Some(named(FAULT_KINDS, &words.next()?)?),
            "--pattern" => asked.options.pattern = Some(named(Pattern::ALL, &words.next()?)?),
            "--namenodes" => {
                let count = words.next()?.parse().ok().filter(|it| NAMENODE_COUNTS.contains(it))?;
                asked.options.namenodes = Some(count);
            }
            _ => return None,
        }
    }
    let lacks_group = asked.options.pattern.is_some() && asked.options.namenodes == Some(1);
    let lacks_mixed =
        (asked.options.secured || asked.options.only_automatic_work) && !asked.options.mixed;
    let is_ambiguous = asked.options.fault.is_some() && asked.options.pattern.is_some();
    (!asked.seeds.is_empty() && !lacks_group && !lacks_mixed && !is_ambiguous).then_some(asked)
}

fn named<T: Debug>(all: impl IntoIterator<Item = T>, name: &str) -> Option<T> {
    all.into_iter().find(|candidate| format!("{candidate:?}") == name)
}

/// A name that no limit has is noticed only by the run, which then fails.
fn parse_limits(word: String) -> Option<Limits> {
    match word.as_str() {
        "normal" => Some(Limits::Normal),
        "tiny" => Some(Limits::Tiny),
        _ => word.contains('.').then(|| Limits::Only(word.leak())),
    }
}

fn parse_outages(word: &str) -> Option<Outages> {
    let outage = named(Outage::ALL.into_iter().chain(Outage::UNATTENDED), word);
    outage.map(Outages::Only).or((word == "none").then_some(Outages::None))
}

fn main() -> ExitCode {
    let Some(Arguments { seeds, trace, options }) = parse(std::env::args().skip(1)) else {
        let patterns = Pattern::ALL;
        let bugs = Bug::ALL;
        let safeguards = Safeguard::ALL;
        eprintln!("{USAGE}\nPatterns: {patterns:?}\nBugs: {bugs:?}\nSafeguards: {safeguards:?}");
        eprintln!("Faults: {FAULT_KINDS:?}");
        eprintln!("Outages: {:?} {:?}", Outage::ALL, Outage::UNATTENDED);
        return ExitCode::from(2);
    };
    let is_one = seeds.end - seeds.start == 1;
    let mut failed = 0;
    for seed in seeds {
        let began = now();
        let run = run(Options { seed, whole_trace: is_one, ..options });
        if is_one && (trace || run.result.is_err()) {
            println!("{}", run.trace);
        }
        report(&run, began.elapsed().as_secs_f64());
        failed += u32::from(run.result.is_err());
    }
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(
    clippy::disallowed_methods,
    reason = "tells a person how long a run took, and nothing else"
)]
fn now() -> Instant {
    Instant::now()
}

fn report(run: &Run, secs: f64) {
    let (seed, hash) = (run.seed, &run.hash);
    match &run.result {
        Ok(done) => {
            let (faults, hadoop) = (&run.faults, &run.hadoop);
            println!("seed {seed} {hash} {secs:.2} s: {done:?}, met {faults:?}, Hadoop {hadoop:?}");
        }
        Err(broken) => {
            println!("seed {seed} {hash} {secs:.2} s: BROKEN {broken:?}, limits {:?}", run.limits);
        }
    }
}
