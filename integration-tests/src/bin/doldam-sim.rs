//! Runs simulations by hand: `doldam-sim --seed N [--trace]` replays one, `--seeds A..B` runs many.

use std::ops::Range;
use std::process::ExitCode;
use std::time::Instant;

use doldam_integration_tests::simulation::{Options, Run, run};
use doldam_runtime::planted::Bug;

const USAGE: &str = "\
doldam-sim: a whole cluster under one seed

  --seed N       replay one seed and print its whole trace if it fails
  --seeds A..B   run the seeds from A to B, B excluded, and print those that fail
  --trace        print the whole trace of --seed in any case
  --bug NAME     plant a bug: AckBeforeSync, ForgottenGeneration, DeleteOnHint, DroppedAck, AnswerBeforeJournal
";

/// What the command line asks for.
struct Asked {
    seeds: Range<u64>,
    trace: bool,
    bug: Option<Bug>,
}

/// `None` for anything that is not understood: a run of no seeds, or without the bug that was meant, would pass.
fn parse(mut words: impl Iterator<Item = String>) -> Option<Asked> {
    let mut asked = Asked { seeds: 0..0, trace: false, bug: None };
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
            "--bug" => {
                let name = words.next()?;
                asked.bug = Some(Bug::ALL.into_iter().find(|bug| format!("{bug:?}") == name)?);
            }
            _ => return None,
        }
    }
    (!asked.seeds.is_empty()).then_some(asked)
}

fn main() -> ExitCode {
    let Some(Asked { seeds, trace, bug }) = parse(std::env::args().skip(1)) else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    let is_one = seeds.end - seeds.start == 1;
    let mut failed = 0;
    for seed in seeds {
        let began = now();
        let run = run(Options { seed, whole_trace: is_one, bug });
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
        Ok(done) => println!("seed {seed} {hash} {secs:.2} s: {done:?}"),
        Err(broken) => println!("seed {seed} {hash} {secs:.2} s: BROKEN {broken:?}"),
    }
}
