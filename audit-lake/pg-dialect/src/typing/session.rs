//! Functions that read session state: the time, the user, settings and parameters. Each becomes a
//! constant in the plan.

use datafusion::error::Result;
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::{Expr, lit};
use writ_model::sqlstate::SqlState;

use super::coercion::typed_literal;
use super::{ExprContext, literal_text};
use crate::error::{UNDEFINED_OBJECT, pg_error, quote_for_error, unsupported};
use crate::values::{PgType, PgValue};
use crate::{DATABASE, QueryParameter, SettingChange};

/// The maximum number of parameters that the wire protocol allows.
const PARAMETERS_MAX: usize = u16::MAX as usize;

impl ExprContext<'_> {
    /// Resolves a function that reads the session's state, such as `now()` or `current_user`.
    /// Returns `None` if `name` is not such a function.
    ///
    /// The state is known during planning, so most of these functions become constants.
    pub(super) fn resolve_session_function(
        self,
        name: &str,
        arguments: &[Expr],
    ) -> Result<Option<Expr>> {
        let statement = &self.types.statement;
        let identity = &statement.identity;
        let (transaction_start, statement_start) = statement.start_times;
        let text = |text: Option<&str>| typed_literal(&text.into(), &PgType::Text);
        // As in PostgreSQL, the current time is the start of the transaction.
        let now = |kind: PgType| {
            let timestamp = typed_literal(&transaction_start.into(), &PgType::Timestamptz)?;
            self.coerce(timestamp, &kind)
        };

        let answer = match (name, arguments) {
            ("now" | "current_timestamp" | "transaction_timestamp", []) => now(PgType::Timestamptz),
            ("statement_timestamp" | "clock_timestamp", []) => {
                typed_literal(&statement_start.into(), &PgType::Timestamptz)
            }
            ("current_timestamp", [decimals]) => {
                self.build_call("with precision", vec![now(PgType::Timestamptz)?, decimals.clone()])
            }
            ("localtimestamp", []) => now(PgType::Timestamp),
            ("current_date", []) => now(PgType::Date),
            ("localtime", []) => now(PgType::Time),
            ("age", [then]) => self.build_call(name, vec![now(PgType::Date)?, then.clone()]),
            ("session_user" | "current_user" | "current_role" | "user", []) => {
                text(Some(&identity.user))
            }
            ("session_scope", []) => text(identity.scope.as_deref()),
            ("current_database" | "current_catalog", []) => {
                // The client chooses this name freely, and it can affect the query's result. Unless
                // it is the default, we record it for the query's audit record.
                if identity.database != DATABASE {
                    self.record_setting_read("current_database", &identity.database);
                }
                text(Some(&identity.database))
            }
            ("pg_backend_pid", []) => Ok(lit(identity.session)),
            ("pg_typeof", [value]) => text(Some(&self.type_of(value)?.to_string())),
            ("pg_setting_names", []) => {
                let names = statement.settings.iter().map(|(name, _)| name.as_str());
                typed_literal(&names.collect(), &PgType::Text.array_type())
            }
            ("current_setting", [name]) => {
                let may_miss = false;
                self.plan_current_setting(name, may_miss)
            }
            ("current_setting", [name, missing_ok]) => {
                // Only a constant true allows the setting to be missing.
                let flag = self.coerce_to_bool(missing_ok.clone())?;
                let may_miss = self.constant_value(&flag)?.is_some_and(|value| value.int() != 0);
                self.plan_current_setting(name, may_miss)
            }
            ("set_config", [name, value, is_local]) => self.plan_set_config(name, value, is_local),
            // The syntax pass writes a parameter such as `$1` as this internal call.
            ("parameter of", [name]) => self.resolve_parameter(literal_text(name)),
            _ => return Ok(None),
        };

        answer.map(Some)
    }

    /// Notes a client-supplied value that the statement reads, so that it is recorded with the
    /// query.
    fn record_setting_read(self, name: &str, value: &str) {
        self.types.settings.lock().insert(name.to_owned(), value.to_owned());
    }

    /// Plans `current_setting(name)` from the settings that the statement runs with. If `may_miss`
    /// is true, an unknown name gives NULL instead of an error.
    ///
    /// A setting can affect the query's result, so each one that may be read is recorded for the
    /// query's audit record.
    fn plan_current_setting(self, name: &Expr, may_miss: bool) -> Result<Expr> {
        let settings = &self.types.statement.settings;
        let name = self.coerce(name.clone(), &PgType::Text)?;

        let Some(constant_name) = self.as_string_constant(&name)? else {
            // The name is known only at run time, so the call becomes
            // `CASE lower(name) WHEN setting THEN value ... ELSE NULL END`.
            let mut branches = Vec::new();
            for (setting, value) in settings {
                self.record_setting_read(setting, value);
                branches.extend([lit(setting.to_lowercase()), lit(value)]);
            }

            let mut case_arguments = vec![self.build_call("lower", vec![name])?];
            case_arguments.extend(branches);
            case_arguments.push(Expr::default());
            let has_operand = true;
            return self.build_case(case_arguments, has_operand);
        };

        // A constant name is looked up now, and the call becomes a literal.
        let entry =
            settings.iter().find(|(setting, _)| setting.eq_ignore_ascii_case(&constant_name));
        if let Some((setting, value)) = entry {
            self.record_setting_read(setting, value);
        } else if !may_miss {
            let message =
                format!("unrecognized configuration parameter {}", quote_for_error(&constant_name));
            return Err(pg_error(UNDEFINED_OBJECT, message));
        }

        let value = entry.map(|(_, value)| value.as_str());
        typed_literal(&value.into(), &PgType::Text)
    }

    /// Plans `set_config`. The change is applied once, before the first row, so the query must have
    /// exactly one row.
    fn plan_set_config(self, name: &Expr, value: &Expr, is_local: &Expr) -> Result<Expr> {
        let constant = |expr: &Expr, kind| {
            let value = self.constant_value(&self.coerce(expr.clone(), &kind)?)?;
            match value {
                Some(value) if self.schema.fields().is_empty() => Ok(value),
                _ => Err(unsupported(
                    "set_config with non-constant arguments, or in a query that reads a table; write SET",
                )),
            }
        };
        let name = constant(name, PgType::Text)?;
        let value = constant(value, PgType::Text)?;
        let is_local = constant(is_local, PgType::Bool)?;
        let change = SettingChange {
            name: name.text().to_owned(),
            value: (!value.is_null()).then(|| value.text().to_owned()),
            is_local: is_local.int() != 0,
        };
        self.types.changes.lock().push(change);
        typed_literal(&value, &PgType::Text)
    }

    fn resolve_parameter(self, name: &str) -> Result<Expr> {
        let at = parameter_index(name)?;
        let mut all = self.types.parameters.lock();
        if all.len() <= at {
            all.resize(at + 1, QueryParameter { kind: PgType::Unknown, value: PgValue::Null });
        }
        match &all[at] {
            QueryParameter { kind: PgType::Unknown, .. } => {
                Ok(Expr::Placeholder(Placeholder::new_with_field(name.to_owned(), None)))
            }
            QueryParameter { kind, value } => {
                // A long value counts by its size, because each use duplicates it.
                (0..value.items().len() + value.bytes().len() / 64)
                    .try_for_each(|_| self.types.charge_node_to_copy_budget().map(drop))?;
                typed_literal(value, kind)
            }
        }
    }

    /// Sets a parameter's type from its context, unless the type is already known.
    pub(super) fn infer_parameter_type(self, name: &str, kind: &PgType) -> Result<()> {
        if let Some(parameter) = self
            .types
            .parameters
            .lock()
            .get_mut(parameter_index(name)?)
            .filter(|it| it.kind == PgType::Unknown)
        {
            parameter.kind = kind.clone();
        }
        Ok(())
    }
}

/// Returns the 0-based index of a parameter such as `$1`.
fn parameter_index(name: &str) -> Result<usize> {
    let number = name
        .strip_prefix('$')
        .and_then(|number| number.parse::<usize>().ok())
        .filter(|number| (1..=PARAMETERS_MAX).contains(number));
    number
        .map(|number| number - 1)
        .ok_or_else(|| pg_error(SqlState("42P02"), format!("there is no parameter {name}")))
}
