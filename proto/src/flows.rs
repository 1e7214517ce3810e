//! Converts flows of sensitive data between their wire form and the model.

use writ_model::ColumnRef;
use writ_model::flow::{ColumnFlow, FlowStatus, RecordedFlow};

use crate::convert::{ConvertError, parse_id, unknown_value_error};
use crate::v1;

impl From<v1::ColumnName> for ColumnRef {
    fn from(v1::ColumnName { schema, relation, column }: v1::ColumnName) -> Self {
        Self { schema, relation, column }
    }
}

impl From<&ColumnRef> for v1::ColumnName {
    fn from(name: &ColumnRef) -> Self {
        let ColumnRef { schema, relation, column } = name.clone();
        Self { schema, relation, column }
    }
}

impl TryFrom<v1::ColumnFlow> for ColumnFlow {
    type Error = ConvertError;
    fn try_from(wire: v1::ColumnFlow) -> Result<Self, ConvertError> {
        let v1::ColumnFlow { target, source, tags } = wire;
        let target = target.ok_or(ConvertError::Missing("flow.target"))?;
        let source = source.ok_or(ConvertError::Missing("flow.source"))?;
        let tags = tags.iter().map(|tag| parse_id("flow.tags", tag)).collect::<Result<_, _>>()?;
        Ok(Self { target: target.into(), source: source.into(), tags })
    }
}

impl From<&ColumnFlow> for v1::ColumnFlow {
    fn from(ColumnFlow { target, source, tags }: &ColumnFlow) -> Self {
        Self {
            target: Some(target.into()),
            source: Some(source.into()),
            tags: tags.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<v1::RecordedFlow> for RecordedFlow {
    type Error = ConvertError;
    fn try_from(v1::RecordedFlow { flow, status }: v1::RecordedFlow) -> Result<Self, ConvertError> {
        let flow = flow.ok_or(ConvertError::Missing("flow"))?.try_into()?;
        let status = match v1::FlowStatus::try_from(status) {
            Ok(v1::FlowStatus::Pending) => FlowStatus::Pending,
            Ok(v1::FlowStatus::InForce) => FlowStatus::InForce,
            Ok(v1::FlowStatus::Harmless) => FlowStatus::Harmless,
            Ok(v1::FlowStatus::Unspecified) | Err(_) => {
                return Err(unknown_value_error("flow.status", status));
            }
        };
        Ok(Self { flow, status })
    }
}

impl From<&RecordedFlow> for v1::RecordedFlow {
    fn from(RecordedFlow { flow, status }: &RecordedFlow) -> Self {
        let status = match status {
            FlowStatus::Pending => v1::FlowStatus::Pending,
            FlowStatus::InForce => v1::FlowStatus::InForce,
            FlowStatus::Harmless => v1::FlowStatus::Harmless,
        };
        Self { flow: Some(flow.into()), status: status.into() }
    }
}

impl v1::ApprovalRequest {
    /// Returns true if the request asks what to do about sensitive data that would enter existing columns.
    #[must_use]
    pub fn is_for_exposure(&self) -> bool {
        self.impact().is_some_and(|impact| !impact.exposures.is_empty())
    }
}
