//! Reads the description of each node from libpg_query's sources: its C name, its fields and their
//! types.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The type of a field, which determines how it is converted.
pub(crate) enum FieldKind {
    Plain(&'static str),
    Char,
    Text,
    Enum(String),
    List,
    Node,
    Pointer(String),
    Inline(String),
    /// A field that no raw parse tree has. A tree that contains it is rejected.
    Unsupported,
    /// A field of the message that the C code leaves empty.
    Empty,
}

/// One field: its name in the message and in C.
pub(crate) struct FieldSpec {
    pub(crate) name: String,
    pub(crate) c_name: String,
    pub(crate) kind: FieldKind,
}

/// One node.
pub(crate) struct NodeSpec {
    /// The name of the message.
    pub(crate) message: String,
    /// The name of the C struct.
    pub(crate) c_type: String,
    pub(crate) fields: Vec<FieldSpec>,
}

/// One arm of the switch over node tags.
pub(crate) struct TagArm {
    pub(crate) tag: String,
    pub(crate) message: String,
    pub(crate) field: String,
}

/// The input of the code generator.
pub(crate) struct ParserSchema {
    pub(crate) nodes: Vec<NodeSpec>,
    pub(crate) arms: Vec<TagArm>,
    /// For each message: the names of its fields, and their numbers on the wire.
    pub(crate) messages: BTreeMap<String, Vec<(String, u32)>>,
    /// For each C enum: its values, and their numbers in the protobuf message.
    pub(crate) enums: Vec<(String, Vec<(String, String)>)>,
}

/// Reads the description of all parse tree nodes from the libpg_query sources in `library`.
pub(crate) fn read_schema(library: &Path) -> ParserSchema {
    let read_file = |name: &str| {
        let path = library.join(name);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    };

    let messages = parse_proto_messages(&read_file("protobuf/pg_query.proto"));
    let mut nodes = parse_node_specs(&read_file("src/include/pg_query_outfuncs_defs.c"));

    // The C code leaves some fields of a message empty. The generated code must still set them.
    for node in &mut nodes {
        let message_fields = messages.get(&node.message).expect("each node has a message");
        for (name, _) in message_fields {
            let is_written_by_c = node.fields.iter().any(|field| &field.name == name);
            if !is_written_by_c {
                let name = name.clone();
                node.fields.push(FieldSpec { c_name: name.clone(), name, kind: FieldKind::Empty });
            }
        }
    }

    ParserSchema {
        nodes,
        messages,
        arms: parse_tag_arms(&read_file("src/include/pg_query_outfuncs_conds.c")),
        enums: parse_enums(&read_file("src/include/pg_query_enum_defs.c")),
    }
}

/// The text between the first `open` and the next `close` after it.
fn text_between<'a>(line: &'a str, open: &str, close: &str) -> Option<&'a str> {
    line.split_once(open)?.1.split_once(close).map(|(inside, _)| inside)
}

fn parse_macro_arguments(line: &str) -> Vec<&str> {
    text_between(line, "(", ")").unwrap_or_default().split(',').map(str::trim).collect()
}

/// Message names with the names and numbers of their fields.
fn parse_proto_messages(proto: &str) -> BTreeMap<String, Vec<(String, u32)>> {
    let mut all: BTreeMap<String, Vec<(String, u32)>> = BTreeMap::new();
    let mut current = None;
    for line in proto.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("message ") {
            current = Some(name.trim_end_matches('{').trim().to_owned());
        } else if let (Some(message), Some((left, right))) = (&current, line.split_once(" = "))
            && let Some(field) = left.split_whitespace().nth_back(0)
            && left.split_whitespace().count() > 1
            && let Some(Ok(number)) = right.split([' ', ';']).next().map(str::parse)
        {
            all.entry(message.clone()).or_default().push((field.to_owned(), number));
        } else if let Some(message) = &current
            && line.starts_with('{')
        {
            all.entry(message.clone()).or_default();
        }
    }
    all
}

/// Parses the bodies `_outX(OUT_TYPE(Message, …) out, const CType *node) { WRITE_…; }`.
fn parse_node_specs(source: &str) -> Vec<NodeSpec> {
    let mut all: Vec<NodeSpec> = Vec::new();
    for line in source.lines().map(str::trim) {
        if line.starts_with("_out") {
            let message =
                text_between(line, "OUT_TYPE(", ",").expect("a message").trim().to_owned();
            let c_type = text_between(line, "const ", " *").expect("a C type").trim().to_owned();
            all.push(NodeSpec { message, c_type, fields: Vec::new() });
        } else if line.starts_with("WRITE_") {
            let node = all.last_mut().expect("fields follow a node");
            node.fields.push(parse_field(line));
        }
    }
    all
}

/// Parses a line of libpg_query's C code that writes one field with a `WRITE_…_FIELD` macro.
fn parse_field(line: &str) -> FieldSpec {
    let (macro_name, _) = line.split_once('(').expect("a macro has arguments");
    let arguments = parse_macro_arguments(line);
    let argument = |index: usize| (*arguments.get(index).expect("an argument")).to_owned();

    // The arguments are the message, up to two that describe the type, and three names.
    let type_index = 1;
    let kind = match macro_name {
        "WRITE_INT_FIELD" => FieldKind::Plain("i32"),
        "WRITE_UINT_FIELD" => FieldKind::Plain("u32"),
        "WRITE_UINT64_FIELD" => FieldKind::Plain("u64"),
        "WRITE_LONG_FIELD" => FieldKind::Plain("i64"),
        "WRITE_FLOAT_FIELD" => FieldKind::Plain("f64"),
        "WRITE_BOOL_FIELD" => FieldKind::Plain("bool"),
        "WRITE_CHAR_FIELD" => FieldKind::Char,
        "WRITE_STRING_FIELD" => FieldKind::Text,
        "WRITE_LIST_FIELD" => FieldKind::List,
        "WRITE_NODE_PTR_FIELD" => FieldKind::Node,
        "WRITE_ENUM_FIELD" => FieldKind::Enum(argument(type_index)),
        "WRITE_SPECIFIC_NODE_PTR_FIELD" => FieldKind::Pointer(argument(type_index)),
        "WRITE_SPECIFIC_NODE_FIELD" => FieldKind::Inline(argument(type_index)),
        "WRITE_BITMAPSET_FIELD" | "WRITE_NODE_FIELD" => FieldKind::Unsupported,
        other => panic!("{other}: unknown field type in libpg_query's sources"),
    };
    let type_argument_count = match kind {
        FieldKind::Enum(_) => 1,
        FieldKind::Pointer(_) | FieldKind::Inline(_) => 2,
        _ => 0,
    };

    // Three names of the field come last: in the protobuf message, in JSON, and in the C struct.
    let name_index = type_index + type_argument_count;
    let c_name_index = name_index + 2;
    FieldSpec { name: argument(name_index), c_name: argument(c_name_index), kind }
}

/// `case T_X: OUT_NODE(Message, …, field); break;`
fn parse_tag_arms(source: &str) -> Vec<TagArm> {
    let mut all = Vec::new();
    let mut tag = None;
    for line in source.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("case ") {
            tag = Some(name.trim_end_matches(':').to_owned());
        } else if line.starts_with("OUT_NODE(") {
            let arguments = parse_macro_arguments(line);
            all.push(TagArm {
                tag: tag.take().expect("a tag before each node"),
                message: arguments[0].to_owned(),
                field: arguments[5].trim_end_matches('_').to_owned(),
            });
        }
    }
    all
}

/// `_enumToIntX(X value) { switch(value) { case A: return 1; … } }`
fn parse_enums(source: &str) -> Vec<(String, Vec<(String, String)>)> {
    let mut all: Vec<(String, Vec<(String, String)>)> = Vec::new();
    let mut wanted = false;
    for line in source.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix("_enumToInt") {
            let (name, _) = rest.split_once('(').expect("an enum's name");
            all.push((name.to_owned(), Vec::new()));
            wanted = true;
        } else if line.starts_with('_') {
            wanted = false;
        } else if wanted
            && let Some(rest) = line.strip_prefix("case ")
            && let Some((value, number)) = rest.split_once(": return ")
        {
            let (_, values) = all.last_mut().expect("values follow an enum");
            values.push((value.to_owned(), number.trim_end_matches(';').to_owned()));
        }
    }
    all
}
