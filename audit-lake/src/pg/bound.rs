//! Values that are bound as text. The library reads them as if they stood in SQL, where two quotes are one; and it cuts a list whose type nobody
//! has said at each comma, with the quotes that drivers put around its items.

use std::sync::Arc;

use bytes::Bytes;
use datafusion_postgres::pgwire::api::Type;
use datafusion_postgres::pgwire::api::portal::Portal;
use datafusion_postgres::pgwire::api::stmt::StoredStatement;
use datafusion_postgres::pgwire::error::PgWireResult;

use super::cursors::Parsed;

/// The portal in a way that the library reads rightly; `None`: it does so as it is. `planned`: the types that its plan gives the parameters.
pub(super) fn as_meant(
    portal: &Portal<Parsed>,
    planned: impl FnOnce() -> PgWireResult<Vec<Type>>,
) -> PgWireResult<Option<Portal<Parsed>>> {
    let text = |at: usize| {
        let value = portal.parameters.get(at)?.as_ref()?;
        portal.parameter_format.is_text(at).then(|| std::str::from_utf8(value).ok())?
    };
    let is_list =
        |text: &str| text.starts_with('{') && text.ends_with('}') && text.contains(['"', '\\']);
    let misread = |at| Some((at, text(at).filter(|text| is_list(text) || text.contains("''"))?));
    let misread: Vec<(usize, &str)> = (0..portal.parameters.len()).filter_map(misread).collect();
    if misread.is_empty() {
        return Ok(None);
    }
    let (planned, stored) = (planned()?, &portal.statement);
    let (mut values, mut types) = (portal.parameters.clone(), stored.parameter_types.clone());
    types.resize(types.len().max(values.len()), None);
    for (at, text) in misread {
        let (Some(value), Some(said)) = (values.get_mut(at), types.get_mut(at)) else { continue };
        *value = Some(Bytes::from(text.replace("''", "''''")));
        if is_list(text) && said.as_ref().or(planned.get(at)).is_none_or(|it| *it == Type::UNKNOWN)
        {
            *said = Some(Type::TEXT_ARRAY);
        }
    }
    let stored = StoredStatement::new(stored.id.clone(), stored.statement.clone(), types);
    let mut meant = Portal::new_cursor(portal.name.clone(), Arc::new(stored));
    meant.parameters = values;
    meant.parameter_format = portal.parameter_format.clone();
    meant.result_column_format = portal.result_column_format.clone();
    meant.state = portal.state();
    Ok(Some(meant))
}
