//! Compiles policy files into a validated policy set. Errors give the file, line and column.

use std::collections::{BTreeMap, HashMap};
use std::str::FromStr;
use std::sync::LazyLock;

use cedar_policy::{
    Effect, Policy, PolicyId, PolicySet, ResourceConstraint, Schema, ValidationMode,
    ValidationWarning, Validator,
};
use miette::Diagnostic;
use writ_model::config::PolicyFile;
use writ_model::{DurationMs, MaskKind, RuleId};

use crate::depth::{self, DEPTH_MAX, DepthExceeded};
use crate::holds::RuleHold;
use crate::limits::{
    LIMIT_ANNOTATIONS, RuleLimits, applies_to_action, missing_byte_budget_warning,
};
use crate::{access, columns, holds, ownership, session_terms, tokens};

/// The validators for rules about statements and for rules about access. Parsing their schemas is slow.
static VALIDATORS: LazyLock<Result<[Validator; 2], Box<cedar_policy::CedarSchemaError>>> =
    LazyLock::new(|| {
        let (statements, _) = Schema::from_cedarschema_str(SCHEMA)?;
        let (access, _) = Schema::from_cedarschema_str(access::SCHEMA)?;
        Ok([Validator::new(statements), Validator::new(access)])
    });

/// The action that permits seeing a column unmasked.
pub(crate) const UNMASKED_ACTION: &str = "Unmasked";
/// The action that permits equality comparisons on a masked column's real values.
pub(crate) const MATCH_ACTION: &str = "Match";
/// The action that permits filters, joins, groups and aggregates on a column's constant mask.
pub(crate) const COMPUTE_ON_MASK_ACTION: &str = "ComputeOnMask";
/// The actions that are evaluated for each sensitive column, independently of any statement.
pub(crate) const MASK_ACTIONS: [&str; 3] = [UNMASKED_ACTION, MATCH_ACTION, COMPUTE_ON_MASK_ACTION];

const SCHEMA: &str = include_str!("../pack/writ.cedarschema");

/// The supported annotations, other than limits.
const ANNOTATIONS: [&str; 20] = [
    "id",
    "doc",
    "reason",
    "next_step",
    "approvers",
    "then_approvers",
    "exempt_from",
    "owns",
    "row_margin",
    "dry_run",
    "max_duration",
    "quorum",
    "expires",
    "step_up",
    "confirm",
    "ticket",
    "approve_in_slack",
    "mask",
    "audit",
    "record",
];

/// Returns the default policies: access, guardrails, masking and temporary access.
#[must_use]
pub fn default_pack() -> Vec<PolicyFile> {
    [
        ("pack/access.cedar", include_str!("../pack/access.cedar")),
        ("pack/guardrails.cedar", include_str!("../pack/guardrails.cedar")),
        ("pack/masking.cedar", include_str!("../pack/masking.cedar")),
        ("pack/temporary.cedar", include_str!("../pack/temporary.cedar")),
    ]
    .into_iter()
    .map(|(name, text)| PolicyFile { name: name.to_owned(), text: text.to_owned() })
    .collect()
}

/// One error in a policy file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {message}")]
pub struct PolicyProblem {
    /// The file's name.
    pub file: String,
    /// 1 for the first line.
    pub line: usize,
    /// 1 for the first character of the line.
    pub column: usize,
    /// A description of the error and how to fix it.
    pub message: String,
}

impl PolicyProblem {
    fn location(&self) -> (&str, usize, usize) {
        (&self.file, self.line, self.column)
    }
}

/// All errors in a policy set. They are displayed one per line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", format_problems(problems))]
pub struct PolicyError {
    /// Never empty.
    pub problems: Vec<PolicyProblem>,
}

fn format_problems(problems: &[PolicyProblem]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// The parsed annotations of a rule.
#[derive(Debug, Clone)]
pub(crate) struct CompiledRule {
    pub(crate) id: RuleId,
    pub(crate) is_permit: bool,
    pub(crate) reason: Option<String>,
    pub(crate) next_step: Option<String>,
    pub(crate) hold: Option<RuleHold>,
    /// The rules whose holds do not apply where this rule matches.
    pub(crate) exempts: Vec<RuleId>,
    /// The schemas that the rule's principals own.
    pub(crate) owned_schemas: Vec<String>,
    /// The rule as it is written.
    pub(crate) source: String,
    /// The longest temporary access that the rule permits.
    pub(crate) duration_max: DurationMs,
    pub(crate) mask: MaskKind,
    pub(crate) strict: bool,
    pub(crate) redact_record: bool,
    pub(crate) limits: RuleLimits,
    pub(crate) session: writ_model::limits::SessionTerms,
}

/// A compiled policy set.
#[derive(Debug)]
pub struct Policies {
    /// The nesting depth of the deepest rule, which determines the stack size for evaluation.
    pub(crate) depth: usize,
    pub(crate) set: PolicySet,
    /// The rules about temporary access. They have a schema of their own, and no other rule applies to
    /// a request for access.
    pub(crate) access: PolicySet,
    /// The rules of `set` that are also evaluated on the columns that a statement uses.
    pub(crate) columns: PolicySet,
    /// The rules of `set` that have `@exempt_from`.
    pub(crate) exemptions: PolicySet,
    /// The rules of `set` that have `@owns`.
    pub(crate) ownerships: PolicySet,
    /// True if a column rule reads `resource.masked`.
    pub(crate) reads_masked_flag: bool,
    warnings: Vec<PolicyProblem>,
    pub(crate) rules: HashMap<PolicyId, CompiledRule>,
    /// True if all columns with the same tag get the same result, so that one request per tag is
    /// enough.
    pub(crate) masks_by_tag: bool,
    /// True if any rule permits `Match`.
    pub(crate) permits_match: bool,
    /// True if any rule permits `ComputeOnMask`.
    pub(crate) permits_computing: bool,
    /// Whether a rule may forbid calls of functions that are known to be harmless.
    pub(crate) forbids_calls: bool,
    wants_estimates: bool,
    counts_usage: bool,
    depends_on_time: bool,
}

impl Policies {
    /// Returns true if one of these determining rules has `@record("redact")`, which keeps the SQL
    /// and bind values out of the audit record.
    #[must_use]
    pub fn redacts_record(&self, rules: &[RuleId]) -> bool {
        self.rules.values().any(|rule| rule.redact_record && rules.contains(&rule.id))
    }

    /// Returns true if one of these determining rules has `@audit("strict")`. The record must then be durable before the
    /// statement runs, even inside a transaction.
    #[must_use]
    pub fn demands_strict_audit(&self, rules: &[RuleId]) -> bool {
        self.rules.values().any(|rule| rule.strict && rules.contains(&rule.id))
    }

    /// Returns true if one of `rules` has `@dry_run`, or `@row_margin`, which applies to the counts of a dry run.
    #[must_use]
    pub fn demands_dry_run(&self, rules: &[RuleId]) -> bool {
        let demands = |rule: &&CompiledRule| {
            rule.hold.as_ref().is_some_and(|it| it.dry_run.unwrap_or(it.terms.row_margin.is_some()))
        };
        self.rules.values().filter(demands).any(|rule| rules.contains(&rule.id))
    }

    /// Compiles `files` into one set and validates it against the schema. An empty set permits
    /// nothing, so callers add the [`default_pack`] to their own files.
    ///
    /// This is the only validation of a policy set. Every component that writes, accepts or uses a
    /// set calls it, and any set that passes can be evaluated.
    pub fn compile(files: &[PolicyFile]) -> Result<Self, PolicyError> {
        match depth::max_depth_of_files(files) {
            Ok(depth) => {
                depth::with_stack_for_depth(depth, || Self::compile_with_depth(files, depth))
            }
            Err((file, DepthExceeded(offset))) => {
                let message = format!(
                    "the rule is nested deeper than {DEPTH_MAX} levels; split it into several rules, or use a list such as \
                     `principal is User && [User::\"a\", User::\"b\"].contains(principal)`"
                );
                Err(PolicyError { problems: vec![problem_at_offset(file, offset, &message)] })
            }
        }
    }

    /// Compiles `files`, or returns all the problems found in them. `depth` is the nesting depth of
    /// the deepest rule, for which the caller has reserved enough stack.
    fn compile_with_depth(files: &[PolicyFile], depth: usize) -> Result<Self, PolicyError> {
        // The schema is part of the binary, so only a broken build fails here.
        let validators = match &*VALIDATORS {
            Ok(validators) => validators,
            Err(error) => {
                let problem = PolicyProblem {
                    file: "pack/writ.cedarschema".to_owned(),
                    line: 1,
                    column: 1,
                    message: format!("{error}; this build of writ is broken, install it again"),
                };
                return Err(PolicyError { problems: vec![problem] });
            }
        };

        let mut policies = Self::empty(depth);
        let mut problems = Vec::new();
        for file in files {
            policies.add_file(file, validators, &mut problems);
        }

        // These steps need the rules of all files.
        policies.masks_by_tag = policies.set.policies().all(depends_only_on_tags);
        policies.detect_used_features();
        policies.report_invalid_exemptions(files, &mut problems);

        if problems.is_empty() {
            return Ok(policies);
        }

        // The validator reports an error once per action of a rule. Keep one per location.
        problems.sort_by(|a, b| a.location().cmp(&b.location()).then(a.message.cmp(&b.message)));
        problems.dedup_by(|a, b| a.location() == b.location());
        Err(PolicyError { problems })
    }

    /// Returns a set without rules, which can take rules that are nested `depth` levels deep.
    fn empty(depth: usize) -> Self {
        Self {
            depth,
            set: PolicySet::new(),
            access: PolicySet::new(),
            columns: PolicySet::new(),
            exemptions: PolicySet::new(),
            ownerships: PolicySet::new(),
            reads_masked_flag: false,
            warnings: Vec::new(),
            rules: HashMap::new(),
            masks_by_tag: false,
            permits_match: false,
            permits_computing: false,
            forbids_calls: false,
            wants_estimates: false,
            counts_usage: false,
            depends_on_time: false,
        }
    }

    /// Returns true if a rule uses `context.rows_expected`, so that the planner's estimate must be
    /// fetched.
    #[must_use]
    pub fn needs_row_estimates(&self) -> bool {
        self.wants_estimates
    }

    /// Returns the numbers in the rules that use `context.rows_expected`.
    pub fn row_estimate_thresholds(&self) -> impl Iterator<Item = u64> {
        let sources = self.rules.values().map(|rule| rule.source.as_str());
        let with_estimate = sources.filter(|source| source.contains("rows_expected"));
        with_estimate.flat_map(split_words).filter_map(|word| word.parse().ok())
    }

    /// Returns true if a rule reads or limits principals' usage over time.
    #[must_use]
    pub fn needs_usage_counters(&self) -> bool {
        self.counts_usage
    }

    /// Returns true if columns with the same tag always get the same result.
    #[must_use]
    pub fn masks_depend_only_on_tags(&self) -> bool {
        self.masks_by_tag
    }

    /// Returns true if a rule may depend on the current time.
    #[must_use]
    pub fn depends_on_time(&self) -> bool {
        self.depends_on_time
    }

    /// Returns the likely mistakes that do not make the set invalid.
    #[must_use]
    pub fn warnings(&self) -> &[PolicyProblem] {
        &self.warnings
    }

    /// Returns the limits that a rule sets, or `None` if it sets none.
    #[must_use]
    pub fn limits_of(&self, id: &RuleId) -> Option<&RuleLimits> {
        let rule = self.rules.values().find(|rule| rule.id == *id)?;
        (rule.limits != RuleLimits::default()).then_some(&rule.limits)
    }

    /// Returns each rule as it is written, by id.
    #[must_use]
    pub fn rule_sources(&self) -> BTreeMap<&RuleId, &str> {
        self.rules.values().map(|rule| (&rule.id, rule.source.as_str())).collect()
    }

    /// Reports each `@exempt_from` that names no rule which holds statements.
    fn report_invalid_exemptions(&self, files: &[PolicyFile], problems: &mut Vec<PolicyProblem>) {
        let holds = |id: &&RuleId| self.rules.values().any(|it| it.id == **id && it.hold.is_some());
        for rule in self.rules.values() {
            let Some(id) = rule.exempts.iter().find(|id| !holds(id)) else { continue };
            let message = format!(
                "@exempt_from names {id}, but no rule with that id holds statements; correct the id"
            );
            let place = files.iter().find_map(|file| Some((file, file.text.find(&rule.source)?)));
            let place = place.or_else(|| Some((files.last()?, 0)));
            problems.extend(place.map(|(file, offset)| problem_at_offset(file, offset, &message)));
        }
    }

    /// Records which features the rules use. Some checks search the rule text, and so may give
    /// false positives but no false negatives.
    fn detect_used_features(&mut self) {
        let says = |word: &str| self.set.policies().any(|p| p.to_string().contains(word));
        let has_budgets = self.rules.values().any(|rule| rule.limits.has_budget());
        self.counts_usage = has_budgets || says("_last_hour");
        self.wants_estimates = says("rows_expected");
        let timed = |p: &Policy| split_words(&p.to_string()).any(|w| TIME_ATTRIBUTES.contains(&w));
        self.depends_on_time = self.set.policies().any(timed);
        let forbids = |p: &Policy| p.effect() == Effect::Forbid && applies_to_action(p, "Call");
        self.forbids_calls = self.set.policies().any(forbids);
        let permits = |action| {
            self.set
                .policies()
                .any(|p| p.effect() == Effect::Permit && applies_to_action(p, action))
        };
        self.permits_match = permits(MATCH_ACTION);
        self.permits_computing = permits(COMPUTE_ON_MASK_ACTION);
    }

    /// Parses and validates a policy file, and adds its rules. Errors are appended to `problems`.
    fn add_file(
        &mut self,
        file: &PolicyFile,
        validators: &[Validator; 2],
        problems: &mut Vec<PolicyProblem>,
    ) {
        let parsed = match PolicySet::from_str(&file.text) {
            Ok(parsed) => parsed,
            Err(errors) => {
                for error in errors.iter() {
                    problems.push(problem_from_diagnostic(file, error, error.to_string()));
                }
                return;
            }
        };

        if parsed.templates().next().is_some() {
            let start_of_file = 0;
            let message = "templates are not supported; write out the policy";
            problems.push(problem_at_offset(file, start_of_file, message));
        }

        // Rules about statements and rules about temporary access have different schemas.
        let mut statement_rules = PolicySet::new();
        let mut access_rules = PolicySet::new();
        for policy in parsed.policies() {
            // The ids in one file are distinct, so adding cannot fail.
            if access::is_temporary_access_rule(policy) {
                _ = access_rules.add(policy.clone());
            } else {
                _ = statement_rules.add(policy.clone());
            }
        }
        let [statement_validator, access_validator] = validators;
        validate_against_schema(file, &statement_rules, statement_validator, problems);
        validate_against_schema(file, &access_rules, access_validator, problems);

        for policy in parsed.policies() {
            // A problem is reported where the rule's text occurs, or else at the start of the file.
            let source = policy.to_string();
            let offset = file.text.find(source.trim()).unwrap_or(0);

            if let Some(warning) = missing_byte_budget_warning(policy) {
                self.warnings.push(problem_at_offset(file, offset, &warning));
            }
            if let Err(message) = self.add_policy(file, policy) {
                problems.push(problem_at_offset(file, offset, &message));
            }
        }
    }

    /// Compiles one rule of `file`, and adds it to each Cedar policy set in which it is evaluated.
    /// An error is a message for the rule's author.
    fn add_policy(&mut self, file: &PolicyFile, policy: &Policy) -> Result<(), String> {
        // A rule without `@id` is named after its file and the id that Cedar generated.
        let name = match policy.annotation("id") {
            Some(written_id) => written_id.to_owned(),
            None => format!("{}/{}", file.name, policy.id()),
        };
        let rule_id: RuleId = name.parse().map_err(|error| format!("@id(\"{name}\"): {error}"))?;
        let rule = compile_rule(rule_id, policy)?;

        let cedar_id = PolicyId::new(&name);
        let duplicate_error =
            || format!("a rule with @id(\"{name}\") already exists; rename this one");
        if self.rules.contains_key(&cedar_id) || name == crate::session::SCHEMA_OWNER_RULE {
            return Err(duplicate_error());
        }

        // Rules about requests for temporary access go into `self.access`. All others go into the
        // main set.
        let is_access_rule = access::is_temporary_access_rule(policy);
        let set = if is_access_rule { &mut self.access } else { &mut self.set };
        set.add(policy.new_id(cedar_id.clone())).map_err(|_| duplicate_error())?;

        // Rules about single columns, and rules that exempt from an approval, are also evaluated by
        // themselves, so each kind is copied to a subset. That cannot fail, because the ID was new.
        if !is_access_rule && columns::is_column_rule(policy)? {
            _ = self.columns.add(policy.new_id(cedar_id.clone()));
            // Note whether any column rule may test if a column is masked.
            self.reads_masked_flag |= tokens::mentions_any(&rule.source, &["masked"]);
        }
        if !rule.exempts.is_empty() {
            _ = self.exemptions.add(policy.new_id(cedar_id.clone()));
        }
        if !rule.owned_schemas.is_empty() {
            _ = self.ownerships.add(policy.new_id(cedar_id.clone()));
        }

        self.rules.insert(cedar_id, rule);
        Ok(())
    }
}

fn validate_against_schema(
    file: &PolicyFile,
    parsed: &PolicySet,
    validator: &Validator,
    problems: &mut Vec<PolicyProblem>,
) {
    let checked = validator.validate(parsed, ValidationMode::default());
    let sound = checked.validation_passed();
    for error in checked.validation_errors() {
        let message = replace_generated_policy_id(parsed, error.policy_id(), error.to_string());
        problems.push(problem_from_diagnostic(file, error, message));
    }
    for warning in checked.validation_warnings() {
        // A `forbid` that can never apply would silently protect nothing.
        if sound && matches!(warning, ValidationWarning::ImpossiblePolicy(_)) {
            let message =
                replace_generated_policy_id(parsed, warning.policy_id(), warning.to_string());
            problems.push(problem_from_diagnostic(file, warning, message));
        }
    }
}

/// The context attributes that depend on the current time.
const TIME_ATTRIBUTES: [&str; 3] = ["now", "hour", "weekday"];

fn split_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// Returns true if `policy` cannot distinguish two columns with the same tag. The check searches
/// the rule text and returns false when in doubt.
fn depends_only_on_tags(policy: &Policy) -> bool {
    let any_resource =
        matches!(policy.resource_constraint(), ResourceConstraint::Any | ResourceConstraint::Is(_));
    let text = policy.to_string();
    let mentions = text.matches("resource").count();
    // The scope itself mentions it once.
    let tags = text.matches("resource.tag ").count() + text.matches("resource.tag)").count();
    !MASK_ACTIONS.iter().any(|action| applies_to_action(policy, action))
        || (any_resource && mentions == tags + 1)
}

/// Returns the mask for the columns that `policy` hides.
fn parse_mask_annotation(policy: &Policy) -> Result<MaskKind, String> {
    let Some(kind) = policy.annotation("mask") else { return Ok(MaskKind::Redact) };
    let kind = kind.parse().map_err(|e| format!("@mask: {e}"))?;
    if policy.effect() == Effect::Forbid && applies_to_action(policy, UNMASKED_ACTION) {
        return Ok(kind);
    }
    // On a `permit` it would look like a mask, and show everything.
    Err("@mask is only valid on `forbid (…, action == Action::\"Unmasked\", …)`; \
         use that form, or remove the annotation"
        .to_owned())
}

/// Parses and validates the annotations of a rule. An error is a message for the rule's author.
fn compile_rule(id: RuleId, policy: &Policy) -> Result<CompiledRule, String> {
    // Unknown annotations are refused, because a misspelled @audit or @quorum would silently
    // weaken the rule.
    let supported_keys =
        [ANNOTATIONS.as_slice(), &LIMIT_ANNOTATIONS, &session_terms::ANNOTATIONS].concat();
    for (key, _) in policy.annotations() {
        if !supported_keys.contains(&key) {
            let choices = supported_keys.join(", @");
            return Err(format!("@{key} is not known; write one of @{choices}"));
        }
    }

    let strict = match policy.annotation("audit") {
        None => false,
        Some("strict") => true,
        Some(other) => return Err(format!("@audit(\"{other}\") is not known; write \"strict\"")),
    };
    let redact_record = match policy.annotation("record") {
        None => false,
        Some("redact") => true,
        Some(other) => return Err(format!("@record(\"{other}\") is not known; write \"redact\"")),
    };

    Ok(CompiledRule {
        is_permit: policy.effect() == Effect::Permit,
        limits: RuleLimits::from_policy(policy)?,
        session: session_terms::parse_session_terms(policy)?,
        redact_record,
        reason: policy.annotation("reason").map(str::to_owned),
        next_step: policy.annotation("next_step").map(str::to_owned),
        hold: RuleHold::from_policy(&id, policy)?,
        exempts: holds::parse_exemptions(policy)?,
        owned_schemas: ownership::parse_owned_schemas(policy)?,
        source: policy.to_string().trim().to_owned(),
        duration_max: access::parse_max_duration(policy)?,
        mask: parse_mask_annotation(policy)?,
        strict,
        id,
    })
}

/// Replaces Cedar's generated policy name (`policy0`) in `message` with the rule's `@id`, if any.
fn replace_generated_policy_id(
    parsed: &PolicySet,
    generated: &PolicyId,
    message: String,
) -> String {
    match parsed.policy(generated).and_then(|policy| policy.annotation("id")) {
        Some(id) => message.replacen(&format!("`{generated}`"), &format!("`{id}`"), 1),
        None => message,
    }
}

fn problem_from_diagnostic(
    file: &PolicyFile,
    error: &dyn Diagnostic,
    mut message: String,
) -> PolicyProblem {
    let offset = error.labels().and_then(|mut l| l.next()).map_or(0, |label| label.offset());
    match error.help() {
        Some(help) => message = format!("{message} ({help})"),
        None => message.push_str("; correct it and check again with `writ policy check`"),
    }
    problem_at_offset(file, offset, &message)
}

fn problem_at_offset(file: &PolicyFile, offset: usize, message: &str) -> PolicyProblem {
    let (line, column) = tokens::line_and_column(&file.text, offset);
    PolicyProblem { file: file.name.clone(), line, column, message: message.to_owned() }
}
