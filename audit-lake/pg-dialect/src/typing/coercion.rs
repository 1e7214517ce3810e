//! Type inference and coercion for expressions.

use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, ExprSchemable, Operator, cast, lit};
use writ_model::sqlstate::SqlState;

use super::ExprContext;
use crate::error::{
    DATATYPE_MISMATCH, INVALID_VALUE, UNDEFINED_OBJECT, pg_error, quote_for_error, unsupported,
};
use crate::functions;
use crate::functions::CallDescriptor;
use crate::values::decimal::DIGITS_MAX;
use crate::values::{PgType, PgValue, ValueReader, ValueWriter, casts};

/// Splits a type such as `numeric(5,2)[]` into its name, `numeric[]`, and its modifiers, 5 and 2.
pub(crate) fn split_type_name_and_modifiers(type_name: &str) -> (String, Vec<i32>) {
    let (before, rest) = type_name.split_once('(').unwrap_or((type_name, ")"));
    let (modifiers, after) = rest.split_once(')').unwrap_or((rest, ""));
    let name = format!("{}{after}", before.trim_end());
    let name = name.split_once('[').map_or(name.clone(), |(item, _)| format!("{item}[]"));
    (
        name,
        modifiers
            .split_terminator(',')
            .map(|number| number.trim().parse().unwrap_or(i32::MIN))
            .collect(),
    )
}

/// Returns the common type of `all`, or `text` if all of them are unknown.
pub(super) fn common_type(all: impl IntoIterator<Item = PgType>) -> Result<PgType> {
    let wider = |one: PgType, other: PgType| match (
        one.can_implicitly_cast_to(&other),
        other.can_implicitly_cast_to(&one),
    ) {
        (true, true) if one.scale() >= other.scale() && one != PgType::Unknown => Ok(one),
        (true, _) => Ok(other),
        (_, true) => Ok(one),
        _ => Err(pg_error(
            DATATYPE_MISMATCH,
            format!("types {one} and {other} cannot be matched; write a cast"),
        )),
    };
    let kind = all.into_iter().try_fold(PgType::Unknown, wider)?;
    Ok(if kind == PgType::Unknown { PgType::Text } else { kind })
}

/// Returns the common type of an operator's operands. PostgreSQL combines `real` with other numeric
/// types only as `double precision`.
pub(super) fn common_operand_type(all: &[PgType]) -> Result<PgType> {
    let kind = common_type(all.iter().cloned())?;
    let is_mixed = all.iter().any(|it| ![PgType::Float4, PgType::Unknown].contains(it));
    Ok(if kind == PgType::Float4 && is_mixed { PgType::Float8 } else { kind })
}

/// If `expr` calls a function from the [`functions`] tables, returns its descriptor argument and
/// its other arguments.
pub(super) fn as_dispatch_udf_call(expr: &Expr) -> Option<(&ScalarValue, &[Expr])> {
    let Expr::ScalarFunction(ScalarFunction { func, args }) = expr else { return None };
    if ![functions::PLAIN_UDF_NAME, functions::GROWING_UDF_NAME].contains(&func.name()) {
        return None;
    }
    let (descriptor, arguments) = args.split_first()?;
    Some((descriptor.as_literal()?, arguments))
}

/// Returns the descriptor of a call, which starts with the function's name and argument types.
/// Empty for other expressions.
pub(super) fn call_descriptor(expr: &Expr) -> &str {
    as_dispatch_udf_call(expr)
        .and_then(|(descriptor, _)| descriptor.try_as_str().flatten())
        .unwrap_or_default()
}

/// Builds a typed constant. `text` and `bigint` are wrapped in a cast, to distinguish them from an
/// untyped literal and from an `integer`.
pub(super) fn typed_literal(value: &PgValue<'_>, kind: &PgType) -> Result<Expr> {
    let decimals =
        value.items().iter().chain([value]).map(|number| number.numeric().scale).max().unwrap_or(0);
    let kind = match kind {
        PgType::Numeric(_) => PgType::Numeric(decimals),
        PgType::List(item) if matches!(**item, PgType::Numeric(_)) => {
            PgType::Numeric(decimals).array_type()
        }
        other => other.clone(),
    };
    let mut column = ValueWriter::new(&kind, 1);
    column.push(value)?;
    let literal = lit(ScalarValue::try_from_array(&column.finish()?, 0)?);
    Ok(if matches!(kind, PgType::Text | PgType::Int8) {
        cast(literal, kind.to_arrow())
    } else {
        literal
    })
}

impl ExprContext<'_> {
    pub(crate) fn type_of(self, expr: &Expr) -> Result<PgType> {
        // DataFusion would traverse the whole expression on every call.
        Ok(match expr {
            Expr::Literal(ScalarValue::Utf8(_), _) | Expr::Placeholder(_) => PgType::Unknown,
            Expr::BinaryExpr(both) if matches!(both.op, Operator::And | Operator::Or) => {
                PgType::Bool
            }
            _ => match as_dispatch_udf_call(expr)
                .and_then(|(descriptor, _)| CallDescriptor::decode_return_type(descriptor))
            {
                Some(kind) => kind,
                None => PgType::from_arrow(&expr.get_type(self.schema)?),
            },
        })
    }

    /// Returns the value of `expr`, or `None` if it is not a constant.
    pub(super) fn constant_value(self, expr: &Expr) -> Result<Option<PgValue<'static>>> {
        let value = match expr {
            Expr::Cast(cast) => {
                cast.expr.as_literal().filter(|value| value.data_type() == *cast.field.data_type())
            }
            other => other.as_literal(),
        };
        value
            .filter(|value| PgType::from_arrow(&value.data_type()) != PgType::Record)
            .map(|value| {
                Ok(ValueReader::from_array(&value.to_array()?, self.session_time_zone())?
                    .get(0)?
                    .into_owned())
            })
            .transpose()
    }

    /// Returns the value of `expr` if it is a string constant.
    pub(super) fn as_string_constant(self, expr: &Expr) -> Result<Option<String>> {
        Ok(if let Some(PgValue::Text(text)) = self.constant_value(expr)? {
            Some(text.into_owned())
        } else {
            None
        })
    }

    /// Converts `x::regclass` and similar values to their names. They are OIDs except when
    /// displayed or cast to text.
    pub(super) fn oid_alias_to_name(self, expr: Expr) -> Result<Expr> {
        match as_dispatch_udf_call(&expr) {
            Some((_, [kind, ..])) if call_descriptor(&expr).starts_with("number as(") => {
                self.build_call("name as", vec![kind.clone(), expr])
            }
            _ => Ok(expr),
        }
    }

    /// Converts `expr` to the type `to`. Fails if there is no such cast. A `numeric` keeps its
    /// scale.
    pub(crate) fn coerce(self, expr: Expr, to: &PgType) -> Result<Expr> {
        const CANNOT_COERCE: SqlState = SqlState("42846");

        // As text, a value such as `x::regclass` is the object's name, not its OID.
        let expr = if *to == PgType::Text { self.oid_alias_to_name(expr)? } else { expr };
        let from = self.type_of(&expr)?;

        // An untyped parameter takes its type from this use. A typed NULL stands in for it.
        if let Expr::Placeholder(parameter) = &expr {
            self.infer_parameter_type(&parameter.id, to)?;
            return typed_literal(&PgValue::Null, to);
        }

        if from.eq_ignoring_scale(to) {
            return Ok(expr);
        }
        if !casts::can_cast(&from, to) {
            return Err(pg_error(CANNOT_COERCE, format!("cannot cast type {from} to {to}")));
        }

        // A constant is converted during planning.
        if let Some(value) = self.constant_value(&expr)? {
            let (now, _) = self.types.statement.start_times;
            let converted = casts::cast(&value, &from, to, self.session_time_zone(), Some(now))?;
            return typed_literal(&converted, to);
        }

        self.build_runtime_cast(expr, from, to)
    }

    /// Builds the cast of a non-constant expression from the type `from` to the type `to`.
    fn build_runtime_cast(self, expr: Expr, from: PgType, to: &PgType) -> Result<Expr> {
        // A `numeric` column needs one scale for all rows. Integers need no decimals.
        let is_from_integer = from.element_type().unwrap_or(&from).is_integer();
        let numeric = if is_from_integer { PgType::Numeric(0) } else { PgType::NUMERIC };
        let result_type = match to {
            PgType::Numeric(_) => numeric,
            PgType::List(item) if matches!(**item, PgType::Numeric(_)) => numeric.array_type(),
            other => other.clone(),
        };
        if from == PgType::Unknown {
            return Ok(cast(expr, result_type.to_arrow()));
        }

        // With these types, the result can be longer than the argument.
        let may_grow = |kind: &PgType| {
            matches!(kind, PgType::Bytea | PgType::Jsonb | PgType::Record | PgType::List(_))
        };
        let name =
            if may_grow(&from) || may_grow(&result_type) { "cast longer" } else { "cast of" };
        let function = functions::resolve_overload(name, &[from])
            .ok_or_else(|| self.undefined_function_error(name, &[]))?;
        Ok(self.build_dispatch_udf_call(function, result_type, vec![expr]))
    }

    /// Converts all expressions to one type and scale. Integers are widened with DataFusion's own
    /// cast, which its optimizer can remove from a column again.
    pub(super) fn coerce_to_common_type(self, all: Vec<Expr>) -> Result<Vec<Expr>> {
        let kinds = self.types_of(&all)?;
        let to = common_type(kinds.iter().cloned())?;
        let converted = |(expr, kind): (Expr, &PgType)| match kind.is_integer()
            && (to.is_integer() || matches!(to, PgType::Numeric(_)))
            && *kind != to
        {
            true if self.constant_value(&expr)?.is_none() => Ok(cast(
                expr,
                if to.is_integer() { to.to_arrow() } else { PgType::Numeric(0).to_arrow() },
            )),
            _ => self.coerce(expr, &to),
        };
        let all = all.into_iter().zip(&kinds).map(converted).collect::<Result<Vec<_>>>()?;

        let kinds = self.types_of(&all)?;
        let to = common_type(kinds.iter().cloned())?;
        Ok(all
            .into_iter()
            .zip(kinds)
            .map(|(expr, kind)| if kind == to { expr } else { cast(expr, to.to_arrow()) })
            .collect())
    }

    /// Converts an operator's operands to the type that [`common_operand_type`] chooses, if one of them is
    /// `real`. Untyped literals first take the type of the first operand.
    pub(super) fn coerce_operands_if_float4(self, all: Vec<Expr>) -> Result<Vec<Expr>> {
        let kinds = self.types_of(&all)?;
        if !kinds.contains(&PgType::Float4)
            || common_operand_type(&kinds).ok() != Some(PgType::Float8)
        {
            return Ok(all);
        }
        let wide = |(expr, kind): (Expr, &PgType)| {
            let is_open = *kind == PgType::Unknown && kinds[0] == PgType::Float4;
            self.coerce(if is_open { self.coerce(expr, &kinds[0])? } else { expr }, &PgType::Float8)
        };
        all.into_iter().zip(&kinds).map(wide).collect()
    }

    /// Converts `expr` to `boolean`, for use as a condition.
    pub(super) fn coerce_to_bool(self, expr: Expr) -> Result<Expr> {
        match self.type_of(&expr)? {
            PgType::Bool | PgType::Unknown => self.coerce(expr, &PgType::Bool),
            other => Err(pg_error(
                DATATYPE_MISMATCH,
                format!("a condition must be type boolean, not type {other}"),
            )),
        }
    }

    /// Builds an explicit cast to the type name `type_name`, including its modifiers.
    pub(super) fn build_explicit_cast(self, expr: Expr, type_name: &str) -> Result<Expr> {
        let (written_name, modifiers) = split_type_name_and_modifiers(type_name);
        let name = match (written_name.as_str(), &modifiers[..]) {
            // Up to 24 bits of precision, `float(p)` means `real`.
            ("float", [1..=24]) => "float4",
            ("character", _) => "char",
            (name, _) => name,
        };

        // `unknown` and internal names such as `numeric.2` are not valid in a cast.
        let target_type = match PgType::from_name(name) {
            Some(kind) if kind != PgType::Unknown && !name.contains('.') => kind,
            _ => {
                let message = format!(
                    "type {} does not exist, or the lake does not have it",
                    quote_for_error(type_name)
                );
                return Err(pg_error(UNDEFINED_OBJECT, message));
            }
        };

        // `regclass` and the other `reg…` types are OIDs that can also be written as an object's
        // name. The internal function `number as` finds the OID for either form.
        if name.starts_with("reg") && target_type == PgType::Oid {
            let is_integer = self.type_of(&expr)?.is_integer();
            let expr = if is_integer { self.coerce(expr, &PgType::Oid)? } else { expr };
            return self.build_call("number as", vec![lit(name), expr]);
        }

        let prepared = self.prepare_cast_operand(expr, &target_type)?;
        let converted = self.coerce(prepared, &target_type)?;
        self.apply_type_modifiers(converted, &target_type, name, &modifiers, type_name)
    }

    /// Adjusts the two kinds of operand that an explicit cast to `to` treats specially.
    fn prepare_cast_operand(self, expr: Expr, to: &PgType) -> Result<Expr> {
        // An array constructor is cast item by item, which also gives `ARRAY[]::int[]` its type.
        if let Some((_, items)) = as_dispatch_udf_call(&expr)
            && call_descriptor(&expr).starts_with("array(")
            && let Some(item_type) = to.element_type()
        {
            if items.is_empty() {
                return typed_literal(&PgValue::List(Vec::new()), to);
            }

            let mut typed_items = Vec::new();
            for item in items {
                typed_items.push(self.coerce(item.clone(), item_type)?);
            }
            return self.build_call("array", typed_items);
        }

        // After a cast to `oid`, a value such as `x::regclass` is no longer displayed by name.
        if call_descriptor(&expr).starts_with("number as(") && *to == PgType::Oid {
            return Ok(cast(expr, to.to_arrow()));
        }
        Ok(expr)
    }

    /// Applies a length or a precision, such as that of `varchar(10)`, to a value of the type `to`.
    /// `name` and `modifiers` are the parts of `type_name`, which is used only in error messages.
    fn apply_type_modifiers(
        self,
        expr: Expr,
        to: &PgType,
        name: &str,
        modifiers: &[i32],
        type_name: &str,
    ) -> Result<Expr> {
        const NAME_LENGTH_MAX: i32 = 63;

        match (name, modifiers) {
            // A cast to a string type with a length limit truncates the value.
            ("char", [] | [1]) => self.build_call("left", vec![expr, lit(1)]),
            ("name", []) => match self.as_string_constant(&expr)? {
                Some(constant) if constant.len() > NAME_LENGTH_MAX as usize => {
                    self.build_call("left", vec![expr, lit(NAME_LENGTH_MAX)])
                }
                _ => Ok(expr),
            },
            // The precision of `float(p)` has already selected the type.
            (_, []) | ("float" | "float4", [_]) => Ok(expr),
            ("varchar" | "character varying", &[length @ 1..=i32::MAX]) => {
                self.build_call("left", vec![expr, lit(length)])
            }
            // `numeric(digits, scale)` rounds to the scale, which defaults to 0.
            (_, &[digits] | &[digits, _])
                if *to == PgType::NUMERIC && (1..=i32::from(DIGITS_MAX)).contains(&digits) =>
            {
                let scale = modifiers.get(1).copied().unwrap_or(0);
                self.build_call("with precision", vec![expr, lit(scale), lit(digits)])
            }
            // `timestamp(decimals)` rounds the seconds.
            (_, &[decimals @ 0..=i32::MAX])
                if matches!(to, PgType::Timestamp | PgType::Timestamptz) =>
            {
                self.build_call("with precision", vec![expr, lit(decimals)])
            }
            _ if modifiers.iter().any(|number| *number < 1) && *to == PgType::Text => {
                let message = format!("invalid length in {}", quote_for_error(type_name));
                Err(pg_error(INVALID_VALUE, message))
            }
            _ => Err(unsupported(format!("the type {}", quote_for_error(type_name)))),
        }
    }
}
