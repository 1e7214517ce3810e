//! The findings of `writ doctor`, and the way they are printed.

use serde_json::{Value, json};

use crate::output::{OutputFormat, print_json, say};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Ok,
    Warning,
    Failure,
}

/// The result of one check.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    pub(crate) check: &'static str,
    message: String,
    /// What to do about it. Empty if the check passed.
    fix: String,
}

impl Finding {
    /// Returns the severity as it is printed.
    fn status(&self) -> &'static str {
        match self.severity {
            Severity::Ok => "ok",
            Severity::Warning => "warn",
            Severity::Failure => "fail",
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "status": self.status(),
            "check": self.check,
            "message": self.message,
            "fix": self.fix,
        })
    }
}

/// The findings so far, in the order in which they are shown.
#[derive(Debug, Default)]
pub(crate) struct Report(pub(crate) Vec<Finding>);

impl Report {
    pub(crate) fn add(
        &mut self,
        severity: Severity,
        check: &'static str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.0.push(Finding { severity, check, message: message.into(), fix: fix.into() });
    }

    pub(crate) fn warn(
        &mut self,
        check: &'static str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.add(Severity::Warning, check, message, fix);
    }

    pub(crate) fn fail(
        &mut self,
        check: &'static str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.add(Severity::Failure, check, message, fix);
    }

    /// Records that `check` passed, unless it has found a problem.
    pub(crate) fn pass_if_no_findings(&mut self, check: &'static str, message: impl Into<String>) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.add(Severity::Ok, check, message, "");
        }
    }

    pub(crate) fn count_with_severity(&self, severity: Severity) -> usize {
        self.0.iter().filter(|finding| finding.severity == severity).count()
    }

    /// Prints the findings, either as a JSON array or as text that ends with a summary.
    pub(crate) fn print(&self, format: OutputFormat) {
        if format == OutputFormat::Json {
            let rows: Value = self.0.iter().map(Finding::to_json).collect();
            print_json(&rows);
            return;
        }

        // Each finding takes one line. Its fix is on the next line, aligned with the message.
        for finding in &self.0 {
            let message = finding.message.replace('\n', " ");
            say!("{:<5} {:<16} {}", finding.status(), finding.check, message);
            if !finding.fix.is_empty() {
                say!("{:22} → {}", "", finding.fix);
            }
        }

        let failures = self.count_with_severity(Severity::Failure);
        let warnings = self.count_with_severity(Severity::Warning);
        if failures == 0 && warnings == 0 {
            say!("\nAll checks passed.");
        } else {
            say!("\nFailures: {failures}. Warnings: {warnings}.");
        }
    }
}
