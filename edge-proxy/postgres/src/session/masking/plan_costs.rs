//! Adds constant estimates to a plan that has none, because tools fail without those fields.
//!
//! The real estimates come from statistics on masked values, so the server is never asked for them (E3).

use crate::wire::frame;

const DUMMY_COST_FIELDS: [(&str, &str); 4] =
    [("Startup Cost", "0.00"), ("Total Cost", "0.00"), ("Plan Rows", "1"), ("Plan Width", "0")];
const DUMMY_COST_TEXT: &[u8] = b"  (cost=0.00..0.00 rows=1 width=0)";

/// Returns the body of a DataRow of EXPLAIN with estimates, or `None` if the row has another form.
pub(super) fn add_dummy_costs_to_explain_row(body: &[u8]) -> Option<Vec<u8>> {
    let columns = frame::read_data_row(body)?;
    let [Some(plan)] = columns.as_slice() else { return None };
    let is_document = [&b"[\n"[..], b"<", b"- "].iter().any(|start| plan.starts_with(start));
    let plan = match is_document {
        true => plan
            .split_inclusive(|byte| *byte == b'\n')
            .flat_map(add_dummy_costs_to_structured_line)
            .collect(),
        false => add_dummy_costs_to_text_line(plan)?,
    };
    Some([&[0, 1][..], &u32::try_from(plan.len()).ok()?.to_be_bytes(), &plan].concat())
}

fn find_bytes(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|it| it == part)
}

/// Returns a line of JSON, XML or YAML, followed by the estimates if it starts a node.
fn add_dummy_costs_to_structured_line(line: &[u8]) -> Vec<u8> {
    let indent = line.iter().take_while(|byte| b" -".contains(byte)).count();
    let starts = |key: &[u8]| line.get(indent..).is_some_and(|rest| rest.starts_with(key));
    let field = |(name, value): (&str, &str)| {
        let tag = name.replace(' ', "-");
        let text = match () {
            () if starts(b"\"Node Type\": ") => format!("\"{name}\": {value},"),
            () if starts(b"<Node-Type>") => format!("<{tag}>{value}</{tag}>"),
            () if starts(b"Node Type: ") => format!("{name}: {value}"),
            () => return None,
        };
        Some(format!("{:indent$}{text}\n", "").into_bytes())
    };
    line.iter().copied().chain(DUMMY_COST_FIELDS.into_iter().map_while(field).flatten()).collect()
}

/// Returns a line of the text format with the estimates, or `None` if it is not a node.
fn add_dummy_costs_to_text_line(line: &[u8]) -> Option<Vec<u8>> {
    // The other lines without indentation are properties, such as `Planning Time: 0.1 ms`.
    let is_root =
        !line.starts_with(b" ") && !line.ends_with(b":") && find_bytes(line, b": ").is_none();
    let end = find_bytes(line, b" (actual ").or_else(|| find_bytes(line, b" (never executed)"));
    let (node, measured) = line.split_at(end.unwrap_or(line.len()));
    (is_root || line.trim_ascii_start().starts_with(b"->  "))
        .then(|| [node, DUMMY_COST_TEXT, measured].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_costs(plan: &str) -> Option<String> {
        let length = u32::try_from(plan.len()).expect("short").to_be_bytes();
        let body =
            add_dummy_costs_to_explain_row(&[&[0, 1][..], &length, plan.as_bytes()].concat())?;
        let columns = frame::read_data_row(&body).expect("a valid row");
        Some(String::from_utf8(columns[0].expect("not NULL").to_vec()).expect("UTF-8"))
    }

    #[test]
    fn only_the_nodes_of_a_text_plan_get_estimates() {
        assert_eq!(with_costs("Sort").as_deref(), Some("Sort  (cost=0.00..0.00 rows=1 width=0)"));
        assert_eq!(
            with_costs("  ->  Seq Scan on t (actual rows=7 loops=1)").as_deref(),
            Some("  ->  Seq Scan on t  (cost=0.00..0.00 rows=1 width=0) (actual rows=7 loops=1)")
        );
        for property in ["  Filter: (a = 1)", "Planning Time: 0.1 ms", "Planning:", "  InitPlan 1"]
        {
            assert_eq!(with_costs(property), None, "{property}");
        }
    }

    #[test]
    fn json_yaml_and_xml_plan_nodes_get_estimates() {
        let json = with_costs(
            "[\n  {\n    \"Node Type\": \"Sort\",\n    \"Filter\": \"Node Type: \"\n  }\n]",
        )
        .expect("changed");
        let node = &serde_json::from_str::<serde_json::Value>(&json).expect("JSON")[0];
        assert_eq!((node["Total Cost"].as_f64(), node["Plan Rows"].as_u64()), (Some(0.0), Some(1)));
        assert!(
            with_costs("- Plan: \n    - Node Type: \"Sort\"\n")
                .expect("changed")
                .contains("\n      Total Cost: 0.00\n")
        );
        assert!(
            with_costs("<explain>\n  <Node-Type>Sort</Node-Type>\n")
                .expect("changed")
                .contains("\n  <Plan-Rows>1</Plan-Rows>\n")
        );
    }
}
