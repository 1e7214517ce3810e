//! OSCAL 1.2.1 output: component definition, assessment plan and assessment results. Findings apply to objectives, never
//! to whole controls. Review lists and tests without a verdict produce only observations.

mod ids;
pub(crate) mod links;

use std::io::{self, Write};

use serde_json::{Value, json};

use self::ids::NameUuid;
use crate::checks::{CHECKS, TestKind};
use crate::evidence::{Evidence, TestResult, TestStatus};
use crate::framework::{Control, Framework};
use crate::moment::Moment;
use crate::options::ExportOptions;
use crate::pack::ManifestEntry;
use crate::report::test_result_text;

/// The OSCAL version written.
const VERSION: &str = "1.2.1";
/// The directory of the OSCAL documents in a pack.
pub(crate) const DIRECTORY: &str = "oscal/";
const CATALOG_FILE: &str = "oscal/catalog.json";
const COMPONENT_FILE: &str = "oscal/component-definition.json";
const PLAN_FILE: &str = "oscal/assessment-plan.json";
const RESULTS_FILE: &str = "oscal/assessment-results.json";
/// The namespace of Writ's own properties.
const NAMESPACE: &str = "https://writ.example/ns/evidence";
const SP_800_53: &str = "https://doi.org/10.6028/NIST.SP.800-53r5";

/// Controls that Writ implements regardless of the period.
const IMPLEMENTED_CONTROLS: &[(&str, &str)] = &[
    ("ac-3", "Each statement is authorized by policy before it reaches the database."),
    (
        "ac-7",
        "Logins are refused after five wrong passwords for one user name from one network within 60 seconds.",
    ),
    (
        "au-3",
        "Each audit record contains the request, time, user, delegating user, client address and outcome.",
    ),
    ("au-9.3", "Audit records are hash-chained and included in a Merkle tree with a signed root."),
    (
        "si-10",
        "Statements are parsed with the server's own grammar; a statement that cannot be analyzed is denied unless policy allows it.",
    ),
    ("si-11", "A denial names the rule and the next step, and reveals no data."),
];

/// Returns a framework's file names in the order of writing.
pub(crate) fn file_names(framework: Framework) -> impl Iterator<Item = &'static str> {
    let own = framework != Framework::Nist80053;
    own.then_some(CATALOG_FILE).into_iter().chain([COMPONENT_FILE, PLAN_FILE, RESULTS_FILE])
}

/// Converts an identifier to an OSCAL token.
fn to_oscal_token(id: &str) -> String {
    id.to_lowercase()
}

/// Returns a control's SP 800-53A objectives, or a single objective defined by Writ.
fn control_objectives(control: &Control) -> Vec<String> {
    if control.objectives.is_empty() {
        return vec![format!("{}_obj", to_oscal_token(&control.id))];
    }
    control.objectives.clone()
}

/// Builds the documents of one pack, with deterministic UUIDs.
struct DocumentBuilder<'e> {
    evidence: &'e Evidence,
    /// The files already written.
    files: &'e [ManifestEntry],
    namespace: NameUuid,
}

/// Writes the document `name`.
pub(crate) fn write_document(
    evidence: &Evidence,
    files: &[ManifestEntry],
    name: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    let last = &evidence.checkpoints.last.content;
    let setup = &evidence.options;
    let settings = &setup.settings;
    let namespace = format!(
        "{} {} {} {} {}",
        last.lake, last.root, settings.period_start, settings.period_end, setup.exported_at
    );
    let namespace = NameUuid::from_url(&format!("{NAMESPACE} {namespace}"));

    let documents = DocumentBuilder { evidence, files, namespace };
    let document = match name {
        CATALOG_FILE => documents.build_catalog(),
        COMPONENT_FILE => documents.component_definition(),
        PLAN_FILE => documents.assessment_plan(),
        _ => documents.assessment_results(),
    };

    serde_json::to_writer_pretty(&mut *out, &document)?;
    out.write_all(b"\n")
}

fn format_time(at: Moment) -> String {
    format!("{at}Z")
}

fn property_json(name: &str, value: impl std::fmt::Display) -> Value {
    json!({"ns": NAMESPACE, "name": name, "value": value.to_string()})
}

impl DocumentBuilder<'_> {
    fn uuid_for(&self, name: &str) -> String {
        self.namespace.derive_child(name).to_string()
    }

    fn build_metadata(&self, title: &str) -> Value {
        let at = format_time(self.evidence.options.exported_at);
        json!({"title": title, "last-modified": at, "version": "1", "oscal-version": VERSION})
    }

    fn controls(&self) -> &'static [Control] {
        &self.evidence.options.framework.controls().covered
    }

    /// Builds a catalog for a framework that has no official one.
    fn build_catalog(&self) -> Value {
        let title = &self.evidence.options.framework.controls().title;
        let control = |control: &Control| {
            let id = to_oscal_token(&control.id);
            let question = &control.question;
            let part =
                |id: String| json!({"id": id, "name": "assessment-objective", "prose": question});
            let parts: Vec<Value> = control_objectives(control).into_iter().map(part).collect();
            let name = if control.title.is_empty() { &control.id } else { &control.title };
            json!({"id": id, "title": name, "parts": parts})
        };
        let controls: Vec<Value> = self.controls().iter().map(control).collect();
        let title = self.build_metadata(&format!(
            "{title}: objectives for database access, as interpreted by Writ"
        ));
        json!({"catalog": {"uuid": self.uuid_for(CATALOG_FILE), "metadata": title, "controls": controls}})
    }

    fn component_definition(&self) -> Value {
        let requirement = |(control, does): &(&str, &str)| json!({"uuid": self.uuid_for(&format!("does {control}")), "control-id": control, "description": does});
        let requirements: Vec<Value> = IMPLEMENTED_CONTROLS.iter().map(requirement).collect();
        json!({"component-definition": {
            "uuid": self.uuid_for(COMPONENT_FILE),
            "metadata": self.build_metadata("Writ"),
            "components": [{
                "uuid": self.uuid_for("writ"),
                "type": "software",
                "title": "Writ",
                "description": "An identity-aware gateway in front of databases",
                "props": [property_json("version", &self.evidence.options.writ_version)],
                "control-implementations": [{
                    "uuid": self.uuid_for("implementation"),
                    "source": SP_800_53,
                    "description": "Controls that Writ implements",
                    "implemented-requirements": requirements,
                }],
            }],
        }})
    }

    fn reviewed_controls(&self) -> Value {
        let control = |control: &Control| json!({"control-id": to_oscal_token(&control.id)});
        let controls: Vec<Value> = self.controls().iter().map(control).collect();
        json!({"control-selections": [{"include-controls": controls}]})
    }

    fn assessment_plan(&self) -> Value {
        let activity = |check: &crate::checks::TestDefinition| {
            let method = assessment_method(check.kind);
            json!({
                "uuid": self.uuid_for(&format!("activity {}", check.id)),
                "title": check.id,
                "description": format!("{}. {} Query over the table {}: {}", check.title, check.description().procedure, check.population, check.sql),
                "props": [{"name": "method", "value": method}],
            })
        };
        let activities: Vec<Value> = CHECKS
            .iter()
            .filter(|it| {
                crate::checks::sessions::applies_to_framework(it, self.evidence.options.framework)
            })
            .map(activity)
            .collect();

        let ssp = self.uuid_for("ssp");
        let mut resources = vec![json!({
            "uuid": ssp,
            "title": "No system security plan was provided",
            "description": "Replace this resource with your system security plan after import",
        })];
        let catalogs = self.evidence.options.framework != Framework::Nist80053;
        if catalogs {
            let title = "Control objectives for database access";
            let link = json!({"href": "catalog.json", "media-type": "application/json"});
            let id = self.uuid_for("questions");
            resources.push(json!({"uuid": id, "title": title, "rlinks": [link]}));
        }

        json!({"assessment-plan": {
            "uuid": self.uuid_for(PLAN_FILE),
            "metadata": self.build_metadata("Assessment plan"),
            "import-ssp": {"href": format!("#{ssp}")},
            "local-definitions": {"activities": activities},
            "reviewed-controls": self.reviewed_controls(),
            "assessment-subjects": [{"type": "component", "include-all": {}}],
            "back-matter": {"resources": resources},
        }})
    }

    fn assessment_results(&self) -> Value {
        let evidence = self.evidence;
        let settings = &evidence.options.settings;
        let seals = &evidence.checkpoints;

        let seal = |signed: &writ_audit::SignedCheckpoint| {
            format!("{} {}", signed.content.number, signed.content.root)
        };
        let mut props: Vec<Value> = seals
            .first
            .iter()
            .map(|first| property_json("first-checkpoint", seal(first)))
            .collect();
        props.push(property_json("last-checkpoint", seal(&seals.last)));

        let ExportOptions { organization, system, preparer, .. } = &evidence.options;
        let names = [("organization", organization), ("system", system), ("preparer", preparer)];
        props.extend(
            names.into_iter().filter_map(|(key, name)| Some(property_json(key, name.as_ref()?))),
        );

        let observations: Vec<Value> = evidence
            .results
            .iter()
            .map(|outcome| self.build_observation_for_test(outcome))
            .collect();
        let from = settings.period_start;
        let to = settings.period_end;
        let mut result = json!({
            "uuid": self.uuid_for("result"),
            "title": format!("{} to {}", from.short(), to.short()),
            "description": evidence.conclusion(),
            "start": format_time(from),
            "end": format_time(to),
            "props": props,
            "reviewed-controls": self.reviewed_controls(),
            "observations": observations,
            "remarks": self.limitation_remarks(),
        });

        let findings: Vec<Value> =
            self.controls().iter().flat_map(|c| self.control_findings(c)).collect();
        // OSCAL allows a list to be absent but not empty.
        if let (Some(result), false) = (result.as_object_mut(), findings.is_empty()) {
            result.insert("findings".to_owned(), findings.into());
        }

        let is_evidence = |file: &&ManifestEntry| !file.name.starts_with(DIRECTORY);
        let resources = self.files.iter().filter(is_evidence).map(|file| self.file_resource(file));
        json!({"assessment-results": {
            "uuid": self.uuid_for(RESULTS_FILE),
            "metadata": self.build_metadata("Assessment results"),
            "import-ap": {"href": "assessment-plan.json"},
            "results": [result],
            "back-matter": {"resources": resources.collect::<Vec<Value>>()},
        }})
    }

    /// Returns the limitations and the untested items.
    fn limitation_remarks(&self) -> String {
        let evidence = self.evidence;
        let doubts = evidence
            .integrity_errors
            .iter()
            .map(|doubt| format!("Do not rely on this pack: {doubt}."));
        let incomplete =
            evidence.completeness_gaps().into_iter().map(|what| format!("Incomplete: {what}."));
        let missing = evidence.skipped_tests.iter().map(|test| {
            format!(
                "Not tested: {} ({}). Source of evidence: {}.",
                test.title, test.reason, test.other_system
            )
        });
        let controls = &evidence.options.framework.controls().not_shown;
        let others: Vec<&str> = controls.iter().map(|control| control.id.as_str()).collect();
        let others = format!("Out of scope: {}.", others.join(", "));
        doubts.chain(incomplete).chain(missing).chain([others]).collect::<Vec<_>>().join("\n")
    }

    fn build_observation_for_test(&self, outcome: &TestResult) -> Value {
        let TestResult { id, kind, title, description, population, findings, .. } = outcome;
        let cases = findings.cases;
        let items = findings.items.len();
        let name = match kind {
            TestKind::Exception => "exceptions",
            TestKind::Completeness => "gaps",
            TestKind::Review => "to-judge",
        };

        let evidence = [
            (format!("populations/{population}.jsonl.gz"), "the whole population"),
            (format!("queries/{id}.sql"), "the test as SQL"),
            ("results.json".to_owned(), "all exceptions and review items"),
        ];
        let evidence = evidence.map(
            |(file, what)| json!({"href": format!("#{}", self.uuid_for(&file)), "description": what}),
        );

        json!({
            "uuid": self.uuid_for(&format!("observation {id}")),
            "title": id,
            "description": format!("{title}. Population: {cases} {}. Test performed: {} Result: {}.", description.population, description.procedure, test_result_text(outcome)),
            "props": [property_json("population", cases), property_json(name, items)],
            "methods": [assessment_method(*kind)],
            "types": ["control-objective"],
            "origins": [{"actors": [{"type": "tool", "actor-uuid": self.uuid_for("writ")}]}],
            "relevant-evidence": evidence,
            "collected": format_time(self.evidence.options.exported_at),
        })
    }

    /// Returns a control's findings. One failed test fails its objectives; satisfying them requires every test to pass.
    fn control_findings(&self, control: &Control) -> Vec<Value> {
        let results: Vec<&TestResult> =
            control.tests.iter().filter_map(|id| self.evidence.result(id)).collect();
        let conclusive: Vec<&TestResult> = results
            .iter()
            .copied()
            .filter(|result| {
                matches!(result.status, TestStatus::NoExceptions | TestStatus::ExceptionsNoted)
            })
            .collect();
        let review_count = results.iter().filter(|result| result.kind == TestKind::Review).count();

        let has_failed = conclusive.iter().any(|result| !result.findings.items.is_empty());
        let is_fully_tested =
            !conclusive.is_empty() && conclusive.len() + review_count == control.tests.len();
        let (state, reason) = if has_failed {
            ("not-satisfied", "fail")
        } else if is_fully_tested && self.evidence.integrity_errors.is_empty() {
            ("satisfied", "pass")
        } else {
            return Vec::new();
        };

        let mut observations = Vec::new();
        for result in &conclusive {
            let uuid = self.uuid_for(&format!("observation {}", result.id));
            observations.push(json!({"observation-uuid": uuid}));
        }
        let limitation = match control.limit.as_str() {
            "" => "Applies only to databases accessed through Writ".to_owned(),
            limit => format!("Applies only to databases accessed through Writ; {limit}"),
        };

        let mut findings = Vec::new();
        for objective in control_objectives(control) {
            findings.push(json!({
                "uuid": self.uuid_for(&format!("finding {objective}")),
                "title": objective,
                "description": limitation,
                "target": {"type": "objective-id", "target-id": objective, "status": {"state": state, "reason": reason}},
                "related-observations": observations,
            }));
        }
        findings
    }

    fn file_resource(&self, file: &ManifestEntry) -> Value {
        let kind = match file.name.rsplit('.').next() {
            Some("gz") => "application/gzip",
            Some("html") => "text/html",
            Some("pdf") => "application/pdf",
            Some("json") => "application/json",
            Some("xlsx") => "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
            _ => "text/plain",
        };
        let hash = json!({"algorithm": "SHA-256", "value": file.sha256});
        let link =
            json!({"href": format!("../{}", file.name), "media-type": kind, "hashes": [hash]});
        json!({
            "uuid": self.uuid_for(&file.name),
            "title": file.name,
            "props": [{"name": "type", "value": "evidence"}],
            "rlinks": [link],
        })
    }
}

fn assessment_method(kind: TestKind) -> &'static str {
    match kind {
        TestKind::Exception | TestKind::Completeness => "TEST",
        TestKind::Review => "EXAMINE",
    }
}
