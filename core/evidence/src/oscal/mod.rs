//! OSCAL 1.2.1 output: component definition, assessment plan and assessment results. Findings apply to objectives, never
//! to whole controls. Review lists and tests without a verdict produce only observations.

mod ids;
pub(crate) mod links;

use std::io::{self, Write};

use serde_json::{Value, json};

use self::ids::NameUuid;
use crate::checks::sessions::applies_to_framework;
use crate::checks::{CHECKS, TestDefinition, TestKind};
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

/// Writes the document `name` as JSON in OSCAL, which is NIST's format for compliance data. `files`
/// lists the files that are already in the evidence pack.
pub(crate) fn write_document(
    evidence: &Evidence,
    files: &[ManifestEntry],
    name: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    // A verifier generates the document again and compares it, so its UUIDs cannot be random. They
    // all derive from a namespace that identifies this export.
    let checkpoint = &evidence.checkpoints.last.content;
    let options = &evidence.options;
    let export_identity = format!(
        "{} {} {} {} {}",
        checkpoint.lake,
        checkpoint.root,
        options.settings.period_start,
        options.settings.period_end,
        options.exported_at
    );
    let namespace = NameUuid::from_url(&format!("{NAMESPACE} {export_identity}"));

    let builder = DocumentBuilder { evidence, files, namespace };
    let document = match name {
        CATALOG_FILE => builder.build_catalog(),
        COMPONENT_FILE => builder.component_definition(),
        PLAN_FILE => builder.assessment_plan(),
        _ => builder.assessment_results(),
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

    /// Builds the assessment plan, which has one activity for each test of the framework.
    fn assessment_plan(&self) -> Value {
        let framework = self.evidence.options.framework;
        let activities: Vec<Value> = CHECKS
            .iter()
            .filter(|test| applies_to_framework(test, framework))
            .map(|test| self.build_activity_for_test(test))
            .collect();

        // A plan must import a system security plan (SSP). Writ has none, so it adds a placeholder.
        let ssp_uuid = self.uuid_for("ssp");
        let mut resources = vec![json!({
            "uuid": ssp_uuid,
            "title": "No system security plan was provided",
            "description": "Replace this resource with your system security plan after import",
        })];

        // Only SP 800-53 has an official catalog. For other frameworks, the pack includes its own.
        if framework != Framework::Nist80053 {
            resources.push(json!({
                "uuid": self.uuid_for("questions"),
                "title": "Control objectives for database access",
                "rlinks": [{"href": "catalog.json", "media-type": "application/json"}],
            }));
        }

        json!({"assessment-plan": {
            "uuid": self.uuid_for(PLAN_FILE),
            "metadata": self.build_metadata("Assessment plan"),
            "import-ssp": {"href": format!("#{ssp_uuid}")},
            "local-definitions": {"activities": activities},
            "reviewed-controls": self.reviewed_controls(),
            "assessment-subjects": [{"type": "component", "include-all": {}}],
            "back-matter": {"resources": resources},
        }})
    }

    /// Builds the activity that describes a test's procedure and query.
    fn build_activity_for_test(&self, test: &TestDefinition) -> Value {
        let TestDefinition { id, title, population, sql, .. } = test;
        let procedure = test.description().procedure;
        let description = format!("{title}. {procedure} Query over the table {population}: {sql}");
        json!({
            "uuid": self.uuid_for(&format!("activity {id}")),
            "title": id,
            "description": description,
            "props": [{"name": "method", "value": assessment_method(test.kind)}],
        })
    }

    /// Builds the OSCAL document of assessment results. It has one result for the period, with an
    /// observation for each test and the findings for each control, and lists the evidence files.
    fn assessment_results(&self) -> Value {
        let evidence = self.evidence;
        let start = evidence.options.settings.period_start;
        let end = evidence.options.settings.period_end;

        let mut observations = Vec::new();
        for test in &evidence.results {
            observations.push(self.build_observation_for_test(test));
        }
        let mut result = json!({
            "uuid": self.uuid_for("result"),
            "title": format!("{} to {}", start.short(), end.short()),
            "description": evidence.conclusion(),
            "start": format_time(start),
            "end": format_time(end),
            "props": self.result_properties(),
            "reviewed-controls": self.reviewed_controls(),
            "observations": observations,
            "remarks": self.limitation_remarks(),
        });

        let mut findings = Vec::new();
        for control in self.controls() {
            findings.extend(self.control_findings(control));
        }
        // OSCAL allows a list to be absent but not empty.
        if !findings.is_empty()
            && let Some(fields) = result.as_object_mut()
        {
            fields.insert("findings".to_owned(), Value::Array(findings));
        }

        // The OSCAL documents describe the evidence but are not part of it.
        let evidence_files = self.files.iter().filter(|file| !file.name.starts_with(DIRECTORY));
        let resources: Vec<Value> = evidence_files.map(|file| self.file_resource(file)).collect();

        json!({"assessment-results": {
            "uuid": self.uuid_for(RESULTS_FILE),
            "metadata": self.build_metadata("Assessment results"),
            "import-ap": {"href": "assessment-plan.json"},
            "results": [result],
            "back-matter": {"resources": resources},
        }})
    }

    /// Returns the result's properties: its checkpoints, and the names that the preparer stated.
    fn result_properties(&self) -> Vec<Value> {
        let describe = |checkpoint: &writ_audit::SignedCheckpoint| {
            format!("{} {}", checkpoint.content.number, checkpoint.content.root)
        };
        let checkpoints = &self.evidence.checkpoints;
        let mut properties = Vec::new();
        if let Some(first) = &checkpoints.first {
            properties.push(property_json("first-checkpoint", describe(first)));
        }
        properties.push(property_json("last-checkpoint", describe(&checkpoints.last)));

        let ExportOptions { organization, system, preparer, .. } = &self.evidence.options;
        let names = [("organization", organization), ("system", system), ("preparer", preparer)];
        for (key, name) in names {
            if let Some(name) = name {
                properties.push(property_json(key, name));
            }
        }
        properties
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

    /// Builds the observation that reports a test's result and links to its evidence.
    fn build_observation_for_test(&self, test: &TestResult) -> Value {
        let TestResult { id, kind, title, description, population, findings, .. } = test;
        let population_size = findings.cases;
        let summary = format!(
            "{title}. Population: {population_size} {}. Test performed: {} Result: {}.",
            description.population,
            description.procedure,
            test_result_text(test)
        );

        // The kind of test determines what its items are called.
        let items_name = match kind {
            TestKind::Exception => "exceptions",
            TestKind::Completeness => "gaps",
            TestKind::Review => "to-judge",
        };
        let properties = [
            property_json("population", population_size),
            property_json(items_name, findings.items.len()),
        ];

        // A link refers to a file by the UUID of its resource in the document's back matter.
        let link_to = |file: &str, content: &str| {
            let href = format!("#{}", self.uuid_for(file));
            json!({"href": href, "description": content})
        };
        let evidence_links = [
            link_to(&format!("populations/{population}.jsonl.gz"), "the whole population"),
            link_to(&format!("queries/{id}.sql"), "the test as SQL"),
            link_to("results.json", "all exceptions and review items"),
        ];

        json!({
            "uuid": self.uuid_for(&format!("observation {id}")),
            "title": id,
            "description": summary,
            "props": properties,
            "methods": [assessment_method(*kind)],
            "types": ["control-objective"],
            "origins": [{"actors": [{"type": "tool", "actor-uuid": self.uuid_for("writ")}]}],
            "relevant-evidence": evidence_links,
            "collected": format_time(self.evidence.options.exported_at),
        })
    }

    /// Returns one OSCAL finding for each objective of a compliance control. A finding states
    /// whether the objective is met, so there are none if the control's tests give no verdict.
    fn control_findings(&self, control: &Control) -> Vec<Value> {
        let Some(status) = self.objective_status(control) else { return Vec::new() };

        // All findings of the control cite the same observations and state the same limitation.
        let mut observations = Vec::new();
        for test in self.conclusive_tests(control) {
            let uuid = self.uuid_for(&format!("observation {}", test.id));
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
                "target": {"type": "objective-id", "target-id": objective, "status": status},
                "related-observations": observations,
            }));
        }
        findings
    }

    /// Returns the control's tests that passed or failed.
    fn conclusive_tests(&self, control: &Control) -> Vec<&TestResult> {
        let results = control.tests.iter().filter_map(|id| self.evidence.result(id));
        results
            .filter(|test| {
                matches!(test.status, TestStatus::NoExceptions | TestStatus::ExceptionsNoted)
            })
            .collect()
    }

    /// Returns the OSCAL status of a control's objectives, or `None` if its tests give no verdict.
    fn objective_status(&self, control: &Control) -> Option<Value> {
        let conclusive = self.conclusive_tests(control);
        if conclusive.iter().any(|test| !test.findings.items.is_empty()) {
            return Some(json!({"state": "not-satisfied", "reason": "fail"}));
        }

        // A pass requires an intact audit log, and a pass in every test that is not a review list.
        let results = control.tests.iter().filter_map(|id| self.evidence.result(id));
        let review_count = results.filter(|test| test.kind == TestKind::Review).count();
        let is_fully_tested =
            !conclusive.is_empty() && conclusive.len() + review_count == control.tests.len();
        let is_satisfied = is_fully_tested && self.evidence.integrity_errors.is_empty();
        is_satisfied.then(|| json!({"state": "satisfied", "reason": "pass"}))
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
