//! Writes one function for each node and each enum, and the table of node tags.

use std::fmt::Write;

use heck::{ToSnakeCase, ToUpperCamelCase};

use crate::fields::{FieldKind, FieldSpec, NodeSpec, ParserSchema};

/// Field names that are Rust keywords.
const RUST_KEYWORDS: &[&str] =
    &["type", "override", "ref", "match", "final", "move", "loop", "where"];

/// Nodes whose conversion is written by hand.
const HAND_CONVERTED_NODES: &[&str] = &[
    "Integer",
    "Float",
    "Boolean",
    "String",
    "BitString",
    "List",
    "IntList",
    "OidList",
    "A_Const",
];

pub(crate) fn generate_converters(library: &ParserSchema) -> String {
    let mut out = String::new();
    for (name, values) in &library.enums {
        write_enum_converter(&mut out, name, values);
    }
    for node in &library.nodes {
        write_node_converter(&mut out, node);
    }
    write_dispatch_table(&mut out, library);
    out
}

fn converter_name(message: &str) -> String {
    format!("convert_{}", message.to_snake_case())
}

fn enum_converter_name(name: &str) -> String {
    format!("number_of_{}", name.to_snake_case())
}

fn write_enum_converter(out: &mut String, name: &str, values: &[(String, String)]) {
    let _ =
        writeln!(out, "fn {}(value: c::{name}) -> Result<i32, Odd> {{", enum_converter_name(name));
    let _ = writeln!(out, "    Ok(match value {{");
    for (value, number) in values {
        let _ = writeln!(out, "        c::{value} => {number},");
    }
    let _ = writeln!(out, "        _ => return Err(Odd(\"{name}\")),\n    }})\n}}\n");
}

/// Appends to `out` the source of a function that converts a C node to its protobuf message.
fn write_node_converter(out: &mut String, node: &NodeSpec) {
    let function = converter_name(&node.message);
    let c_type = &node.c_type;
    let message = node.message.to_upper_camel_case();
    let _ =
        writeln!(out, "unsafe fn {function}(node: &c::{c_type}) -> Result<pb::{message}, Odd> {{");

    // No raw parse tree has an unsupported field, so the converter of such a node always fails.
    let has_unsupported_field =
        node.fields.iter().any(|field| matches!(field.kind, FieldKind::Unsupported));
    if has_unsupported_field {
        let _ = writeln!(out, "    let _ = node;\n    Err(Odd(\"{}\"))\n}}\n", node.message);
        return;
    }

    // The body counts one level of nesting, and then converts each field.
    let _ = writeln!(out, "    let _ = node;");
    let _ = writeln!(out, "    let _level = Level::enter()?;");
    let _ = writeln!(out, "    // SAFETY: as promised to this function.");
    let _ = writeln!(out, "    Ok(unsafe {{ pb::{message} {{");
    for field in &node.fields {
        let name = escape_keyword(&field.name, "r#");
        let conversion = field_conversion_code(field);
        let _ = writeln!(out, "        {name}: {conversion},");
    }
    let _ = writeln!(out, "    }} }})\n}}\n");
}

fn escape_keyword(name: &str, mark: &str) -> String {
    if RUST_KEYWORDS.contains(&name) { format!("{mark}{name}") } else { name.to_owned() }
}

fn field_conversion_code(field: &FieldSpec) -> String {
    // The binding generator puts an underscore after a keyword.
    let suffix = if RUST_KEYWORDS.contains(&field.c_name.as_str()) { "_" } else { "" };
    let name = format!("node.{}{suffix}", field.c_name);

    match &field.kind {
        FieldKind::Plain("bool") => name,
        FieldKind::Plain(sort) => format!("{name} as {sort}"),
        FieldKind::Char => format!("letter({name})"),
        FieldKind::Text => format!("text({name})?"),
        FieldKind::Enum(of) => format!("{}({name})?", enum_converter_name(of)),
        FieldKind::List => format!("list({name})?"),
        FieldKind::Node => format!("pointer({name}.cast())?"),
        FieldKind::Pointer(of) => {
            let convert = converter_name(of);
            format!(
                "match {name}.as_ref() {{ Some(n) => Some({convert}(n)?.into()), None => None }}"
            )
        }
        FieldKind::Inline(of) => format!("Some({}(&{name})?.into())", converter_name(of)),
        FieldKind::Unsupported | FieldKind::Empty => "Default::default()".to_owned(),
    }
}

/// Generates the dispatch table. Each tag has its own function, so that no stack frame holds the
/// variables of all node types.
fn write_dispatch_table(out: &mut String, library: &ParserSchema) {
    for arm in library.arms.iter().filter(|a| !HAND_CONVERTED_NODES.contains(&a.message.as_str())) {
        let node = library.nodes.iter().find(|n| n.message == arm.message);
        let c_type = &node.expect("each arm has a node").c_type;
        let _ = writeln!(
            out,
            "unsafe fn node_{name}(node: *const c::Node, slot: &mut Slot) -> Result<(), Odd> {{\n    \
             // SAFETY: the tag says that it is this struct.\n    \
             *slot = Some(NodeEnum::{variant}(unsafe {{ {convert}(&*node.cast::<c::{c_type}>())? }}.into()));\n    \
             Ok(())\n}}\n",
            name = arm.message.to_snake_case(),
            variant = arm.field.to_upper_camel_case(),
            convert = converter_name(&arm.message),
        );
    }

    let _ = writeln!(out, "fn converter(tag: c::NodeTag) -> Option<Converter> {{");
    let _ = writeln!(out, "    Some(match tag {{");
    for arm in &library.arms {
        let name = arm.message.to_snake_case();
        let _ = writeln!(out, "        c::{} => node_{name},", arm.tag);
    }
    let _ = writeln!(out, "        _ => return None,\n    }})\n}}");
}

/// Generates the protobuf encoder of each message.
pub(crate) fn generate_encoders(library: &ParserSchema) -> String {
    let mut out = String::new();
    let nodes = library.nodes.iter().map(|node| node.message.as_str());
    // A constant has one of several fields, and is written by hand.
    let values = HAND_CONVERTED_NODES.iter().copied().filter(|name| *name != "A_Const");
    for name in nodes.chain(values).chain(["ParseResult"]) {
        let _ = writeln!(out, "impl Message for pb::{} {{", name.to_upper_camel_case());
        let _ = writeln!(out, "    fn write(&self, out: &mut Vec<u8>) {{\n        let _ = &out;");
        for (field, number) in &library.messages[name] {
            let _ =
                writeln!(out, "        self.{}.put({number}, out);", escape_keyword(field, "r#"));
        }
        let _ = writeln!(out, "    }}\n}}\n");
    }

    let _ =
        writeln!(out, "fn variant(node: &NodeEnum) -> (u32, &dyn Message) {{\n    match node {{");
    for (field, number) in &library.messages["Node"] {
        let variant = field.to_upper_camel_case();
        let _ = writeln!(out, "        NodeEnum::{variant}(node) => ({number}, node),");
    }
    let _ = writeln!(out, "    }}\n}}");
    out
}
