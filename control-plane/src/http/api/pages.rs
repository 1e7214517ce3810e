//! Splits a reply's list into pages. A page token is the key of the last item, so a concurrent change neither repeats
//! nor skips another item.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost_reflect::{DynamicMessage, Value};
use writ_control_core::EventHash;

use super::codec::canonical_bytes;
use super::problem::ApiProblem;

pub(super) const DEFAULT_PAGE_ITEMS: usize = 100;
pub(super) const PAGE_ITEMS_MAX: usize = 1_000;

/// The page that a request asks for.
pub(super) struct PageRequest {
    size: usize,
    after: Vec<String>,
}

impl PageRequest {
    /// Takes the parameters for pages out of a query.
    pub(super) fn take_from_query(
        query: &mut BTreeMap<String, String>,
    ) -> Result<Self, ApiProblem> {
        let size = query
            .remove("page_size")
            .map_or(Some(DEFAULT_PAGE_ITEMS), |it| it.parse().ok())
            .filter(|it| (1..=PAGE_ITEMS_MAX).contains(it));

        let token = query.remove("page_token").filter(|it| !it.is_empty());
        let after = token.map_or(Some(Vec::new()), |it| {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(it).ok()?).ok()
        });

        Ok(Self {
            size: size.ok_or_else(|| {
                ApiProblem::invalid(format!(
                    "page_size must be a number from 1 to {PAGE_ITEMS_MAX}"
                ))
            })?,
            after: after.ok_or_else(|| {
                ApiProblem::invalid("page_token must be the next_page_token of an earlier reply")
            })?,
        })
    }

    /// Leaves only this page in `reply`. Returns the token of the next page, which is empty after the last one.
    pub(super) fn trim_to_page(
        &self,
        reply: &mut DynamicMessage,
        list: &str,
        key_fields: &[&str],
    ) -> String {
        let Some(items) = reply.get_field_by_name_mut(list).and_then(Value::as_list_mut) else {
            return String::new();
        };
        let key =
            |item: &Value| item.as_message().map(|it| sort_key(it, key_fields)).unwrap_or_default();
        items.retain(|it| key(it) > self.after);
        items.sort_by_cached_key(key);
        let has_more = items.len() > self.size;
        items.truncate(self.size);
        let last = if has_more { items.last() } else { None };
        last.map(|it| URL_SAFE_NO_PAD.encode(serde_json::json!(key(it)).to_string()))
            .unwrap_or_default()
    }
}

/// Returns the values of `fields`, or a digest for an item that has no identifying field.
fn sort_key(item: &DynamicMessage, fields: &[&str]) -> Vec<String> {
    if fields.is_empty() {
        return vec![EventHash::digest(&canonical_bytes(item)).into()];
    }
    let text = |value: &Value| {
        let number = value.as_u64().or(value.as_u32().map(u64::from)).unwrap_or(0);
        value.as_str().map_or_else(|| format!("{number:020}"), str::to_owned)
    };
    fields.iter().filter_map(|it| item.get_field_by_name(it)).map(|it| text(&it)).collect()
}
