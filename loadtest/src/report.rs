//! Formats results as Markdown or JSON. Markdown shows figures and ratios as minimum / median /
//! maximum over all rounds.

use std::fmt::Write;

use serde_json::{Value, json};

use crate::target::BenchmarkTarget;

/// One measurement of one target.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunResult {
    /// Transactions or megabytes per second.
    pub(crate) per_second: f64,
    /// The proxy's CPU time per transaction, or per megabyte, in µs.
    pub(crate) cpu_micros: Option<f64>,
    /// Median latency, in µs.
    pub(crate) p50_micros: Option<f64>,
    /// 99th percentile latency, in µs.
    pub(crate) p99_micros: Option<f64>,
}

/// All measurements, in the order they were made.
#[derive(Debug, Default)]
pub(crate) struct BenchmarkReport {
    runs: Vec<(String, String, RunResult)>,
}

/// The minimum, median and maximum of a set of figures.
#[derive(Debug, Clone, Copy)]
struct MinMedianMax {
    min: f64,
    median: f64,
    max: f64,
}

fn min_median_max(mut figures: Vec<f64>) -> Option<MinMedianMax> {
    figures.sort_by(f64::total_cmp);
    let median = *figures.get(figures.len() / 2)?;
    Some(MinMedianMax { min: *figures.first()?, median, max: *figures.last()? })
}

impl MinMedianMax {
    fn format(&self, digits: usize) -> String {
        let Self { min, median, max } = self;
        format!("{min:.digits$} / {median:.digits$} / {max:.digits$}")
    }
}

impl BenchmarkReport {
    pub(crate) fn add(&mut self, case: &str, target: &BenchmarkTarget, run: RunResult) {
        self.runs.push((case.to_owned(), target.name.clone(), run));
    }

    fn case_names(&self) -> Vec<&str> {
        let mut cases: Vec<&str> = Vec::new();
        for (case, _, _) in &self.runs {
            if cases.last() != Some(&case.as_str()) {
                cases.push(case);
            }
        }
        cases
    }

    fn metric_summary(
        &self,
        case: &str,
        target: &str,
        pick: impl Fn(&RunResult) -> Option<f64>,
    ) -> Option<MinMedianMax> {
        let of_target = self.runs.iter().filter(|(c, t, _)| c == case && t == target);
        min_median_max(of_target.filter_map(|(_, _, run)| pick(run)).collect())
    }

    /// Returns the ratios of `target` to `base`. They are computed per round, so that machine noise
    /// affects both sides.
    fn per_round_ratios(
        &self,
        case: &str,
        target: &str,
        base: &str,
        pick: impl Fn(&RunResult) -> Option<f64>,
    ) -> Option<MinMedianMax> {
        let rounds = |of: &str| -> Vec<f64> {
            let runs = self.runs.iter().filter(|(c, t, _)| c == case && t == of);
            runs.filter_map(|(_, _, run)| pick(run)).collect()
        };
        let bases = rounds(base);
        min_median_max(
            rounds(target).into_iter().zip(bases).map(|(figure, base)| figure / base).collect(),
        )
    }

    /// Returns a table with one row per case and target. Ratios to the first target and to `peer`
    /// are computed per round.
    pub(crate) fn to_markdown(&self, targets: &[BenchmarkTarget], peer: Option<&str>) -> String {
        let mut text = String::from(
            "| case | target | per second | to direct | to peer | CPU µs each | CPU to peer | p50 µs | p99 µs |\n|---|---|---|---|---|---|---|---|---|\n",
        );
        let number =
            |figure: Option<f64>| figure.map_or("–".to_owned(), |figure| format!("{figure:.0}"));
        let first = targets.first().map_or("", |target| target.name.as_str());

        for case in self.case_names() {
            for target in targets {
                let name = target.name.as_str();
                let Some(speed) = self.metric_summary(case, name, |r| Some(r.per_second)) else {
                    continue;
                };

                let figure = |pick: fn(&RunResult) -> Option<f64>| {
                    self.metric_summary(case, name, pick).map(|spread| spread.median)
                };
                let to = |base: Option<&str>, pick: fn(&RunResult) -> Option<f64>| {
                    let base = base.filter(|base| *base != name);
                    base.and_then(|base| self.per_round_ratios(case, name, base, pick))
                        .map_or("–".to_owned(), |spread| spread.format(2))
                };

                let _ = writeln!(
                    text,
                    "| {case} | {name} | {} | {} | {} | {} | {} | {} | {} |",
                    speed.format(0),
                    to(Some(first), |r| Some(r.per_second)),
                    to(peer, |r| Some(r.per_second)),
                    figure(|r| r.cpu_micros).map_or("–".to_owned(), |f| format!("{f:.1}")),
                    to(peer, |r| r.cpu_micros),
                    number(figure(|r| r.p50_micros)),
                    number(figure(|r| r.p99_micros)),
                );
            }
        }

        text
    }

    /// Returns every individual measurement as JSON.
    pub(crate) fn to_json(&self) -> Value {
        let one = |(case, target, run): &(String, String, RunResult)| {
            json!({
                "case": case, "target": target, "per_second": run.per_second,
                "cpu_micros": run.cpu_micros, "p50_micros": run.p50_micros, "p99_micros": run.p99_micros,
            })
        };
        Value::Array(self.runs.iter().map(one).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_computed_per_round() {
        let target =
            |name: &str| BenchmarkTarget { name: name.into(), url: String::new(), pid: None };
        let run = |per_second| RunResult {
            per_second,
            cpu_micros: Some(per_second),
            p50_micros: None,
            p99_micros: None,
        };
        let mut report = BenchmarkReport::default();
        for (a, b) in [(100.0, 50.0), (110.0, 90.0), (300.0, 55.0)] {
            report.add("case", &target("a"), run(a));
            report.add("case", &target("b"), run(b));
        }
        let text = report.to_markdown(&[target("a"), target("b")], Some("a"));
        assert!(text.contains("| case | b | 50 / 55 / 90 | 0.18 / 0.50 / 0.82 |"), "{text}");
    }
}
