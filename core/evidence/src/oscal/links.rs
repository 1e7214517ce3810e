//! Checks that OSCAL validators omit: dangling links, wrong hashes, unknown controls, invalid vocabulary and empty
//! results.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{DIRECTORY, IMPLEMENTED_CONTROLS, VERSION, control_objectives, to_oscal_token};
use crate::framework::Framework;

const ASSESSMENT_METHODS: [&str; 4] = ["EXAMINE", "INTERVIEW", "TEST", "UNKNOWN"];
const HASH_ALGORITHMS: [&str; 8] =
    ["SHA-224", "SHA-256", "SHA-384", "SHA-512", "SHA3-224", "SHA3-256", "SHA3-384", "SHA3-512"];

/// Checks the references in a pack's OSCAL documents.
pub(crate) struct LinkChecker<'p> {
    framework: Framework,
    /// SHA-256 of each file of the pack.
    files: BTreeMap<&'p str, &'p str>,
    /// Every `uuid` defined in the documents.
    ids: BTreeSet<String>,
    errors: Vec<String>,
}

/// Calls `take` with the name and value of every field, recursively.
fn visit_fields<'v>(value: &'v Value, take: &mut impl FnMut(&'v str, &'v Value)) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                take(name, value);
                visit_fields(value, take);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| visit_fields(item, take)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

impl<'p> LinkChecker<'p> {
    /// Creates a checker from the pack's file hashes and OSCAL documents.
    pub(crate) fn new<'d>(
        framework: Framework,
        files: impl Iterator<Item = (&'p str, &'p str)>,
        documents: impl Iterator<Item = &'d Value>,
    ) -> Self {
        let mut ids = BTreeSet::new();
        for document in documents {
            visit_fields(document, &mut |name, value| {
                if name == "uuid" {
                    ids.extend(value.as_str().map(str::to_owned));
                }
            });
        }
        Self { framework, files: files.collect(), ids, errors: Vec::new() }
    }

    /// Returns the errors in one document.
    pub(crate) fn check_document(&mut self, document: &Value) -> Vec<String> {
        self.errors.clear();

        // A field's name determines its check, wherever the field is in the document.
        let mut fields = Vec::new();
        visit_fields(document, &mut |name, value| fields.push((name, value)));

        // String fields hold the OSCAL version, the links and the references to identifiers.
        for &(name, value) in &fields {
            if let Some(text) = value.as_str() {
                self.check_string_field(name, text);
            }
        }

        // Array fields hold the file hashes, the assessment methods and the results.
        for (name, value) in fields {
            let Some(elements) = value.as_array() else { continue };
            match name {
                "rlinks" => {
                    for link in elements {
                        self.check_file_hash(link);
                    }
                }
                "methods" => self.check_assessment_methods(value),
                "results" => {
                    for result in elements {
                        self.check_result_not_empty(result);
                    }
                }
                _ => {}
            }
        }

        std::mem::take(&mut self.errors)
    }

    fn add_error(&mut self, what: String) {
        self.errors.push(what);
    }

    fn check_string_field(&mut self, name: &str, text: &str) {
        match name {
            "oscal-version" if text != VERSION => {
                self.add_error(format!("unexpected OSCAL {text}; expected {VERSION}"));
            }
            "href" => self.check_link_target(text),
            "observation-uuid" | "actor-uuid" if !self.ids.contains(text) => {
                self.add_error(format!("{name} `{text}` has no target"));
            }
            "control-id" if !self.is_known_control_id(text) => {
                self.add_error(format!("unknown control `{text}`"));
            }
            "target-id" if !self.is_known_objective_id(text) => {
                self.add_error(format!("unknown objective `{text}`"));
            }
            _ => {}
        }
    }

    fn is_known_control_id(&self, id: &str) -> bool {
        let controls = self.framework.controls();
        let shown = controls.covered.iter().any(|control| to_oscal_token(&control.id) == id);
        shown || IMPLEMENTED_CONTROLS.iter().any(|(control, _)| *control == id)
    }

    fn is_known_objective_id(&self, id: &str) -> bool {
        let controls = &self.framework.controls().covered;
        controls.iter().any(|control| control_objectives(control).iter().any(|known| known == id))
    }

    /// Resolves a link to a file in the pack. Returns `None` for an external link.
    fn resolve_pack_path(link: &str) -> Option<String> {
        let is_elsewhere = link.starts_with('#') || link.contains("://");
        let name =
            link.strip_prefix("../").map_or_else(|| format!("{DIRECTORY}{link}"), str::to_owned);
        (!is_elsewhere).then_some(name)
    }

    fn check_link_target(&mut self, link: &str) {
        let leads = match (link.strip_prefix('#'), Self::resolve_pack_path(link)) {
            (Some(id), _) => self.ids.contains(id),
            (None, Some(file)) => self.files.contains_key(file.as_str()),
            (None, None) => true,
        };
        if !leads {
            self.add_error(format!("the link `{link}` has no target"));
        }
    }

    fn check_file_hash(&mut self, link: &Value) {
        let text = |value: &Value, name: &str| {
            value.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let href = text(link, "href");
        let its =
            Self::resolve_pack_path(&href).and_then(|file| self.files.get(file.as_str()).copied());
        for hash in link.get("hashes").and_then(Value::as_array).into_iter().flatten() {
            let algorithm = text(hash, "algorithm");
            let value = text(hash, "value");
            if !HASH_ALGORITHMS.contains(&algorithm.as_str()) {
                self.add_error(format!("`{algorithm}` is not a valid hash algorithm; use SHA-256"));
            } else if algorithm == "SHA-256" && its.is_some_and(|its| its != value) {
                self.add_error(format!("the hash of `{href}` does not match the file"));
            }
        }
    }

    fn check_assessment_methods(&mut self, methods: &Value) {
        for method in methods.as_array().into_iter().flatten().filter_map(Value::as_str) {
            if !ASSESSMENT_METHODS.contains(&method) {
                self.add_error(format!(
                    "`{method}` is not a valid method; use one of {}",
                    ASSESSMENT_METHODS.join(", ")
                ));
            }
        }
    }

    fn check_result_not_empty(&mut self, result: &Value) {
        let has =
            |name: &str| result.get(name).and_then(Value::as_array).is_some_and(|l| !l.is_empty());
        if !has("observations") && !has("findings") {
            self.add_error("a result has neither observations nor findings".to_owned());
        }
    }
}
