//! Builds and inspects client and server protocol messages.

/// Builds a frame from a tag and a body.
pub fn frame(tag: u8, body: &[u8]) -> Vec<u8> {
    let mut out = vec![tag];
    out.extend(u32::try_from(body.len() + 4).expect("small").to_be_bytes());
    out.extend(body);
    out
}

pub fn query(text: &str) -> Vec<u8> {
    frame(b'Q', format!("{text}\0").as_bytes())
}

/// The OID of a type whose values run user code.
pub const TYPE_WITH_CODE: u32 = 50_001;

/// A Parse message with a parameter of this type.
pub fn parse_with_type(text: &str, oid: u32) -> Vec<u8> {
    frame(b'P', &[b"\0", text.as_bytes(), b"\0\0\x01", &oid.to_be_bytes()].concat())
}

pub fn parse(name: &str, text: &str) -> Vec<u8> {
    frame(b'P', format!("{name}\0{text}\0\0\0").as_bytes())
}

pub fn bind(portal: &str, name: &str) -> Vec<u8> {
    frame(b'B', format!("{portal}\0{name}\0\0\0\0\0\0\0").as_bytes())
}

pub fn execute(portal: &str) -> Vec<u8> {
    frame(b'E', format!("{portal}\0\0\0\0\0").as_bytes())
}

pub fn sync() -> Vec<u8> {
    frame(b'S', b"")
}

pub fn ready(status: u8) -> Vec<u8> {
    frame(b'Z', &[status])
}

pub fn complete(tag: &str) -> Vec<u8> {
    frame(b'C', format!("{tag}\0").as_bytes())
}

pub fn error(code: &str) -> Vec<u8> {
    frame(b'E', format!("SERROR\0C{code}\0Mserver says\0P7\0\0").as_bytes())
}

pub fn tags(bytes: &[u8]) -> String {
    let mut rest = bytes;
    let mut tags = String::new();
    while let [tag, a, b, c, d, ..] = *rest {
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        tags.push(char::from(tag));
        rest = &rest[length + 1..];
    }
    assert!(rest.is_empty(), "half a frame at the end");
    tags
}

/// One field of the first error or notice in `bytes`.
pub fn field(bytes: &[u8], code: u8) -> Option<String> {
    let mut rest = bytes;
    while let [tag, a, b, c, d, ..] = *rest {
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if tag == b'E' || tag == b'N' {
            let body = &rest[5..=length];
            return writ_edge_postgres::wire::frame::error_field(body, code)
                .map(|v| String::from_utf8_lossy(v).into_owned());
        }
        rest = &rest[length + 1..];
    }
    None
}

/// Builds the server's reply to an internal query that returns one row.
pub fn probe_reply(columns: &[&[u8]]) -> Vec<u8> {
    let mut row = u16::try_from(columns.len()).expect("few").to_be_bytes().to_vec();
    for column in columns {
        row.extend(u32::try_from(column.len()).expect("small").to_be_bytes());
        row.extend(*column);
    }
    let reply = [
        frame(b'1', b""),
        frame(b'2', b""),
        frame(b'D', &row),
        complete("SELECT 1"),
        frame(b'3', b""),
        frame(b'3', b""),
    ];
    reply.concat()
}

/// Builds the replies to internal queries in a transaction block, where a savepoint wraps them.
pub fn probe_reply_in_block(rows: &[&[&[u8]]]) -> Vec<u8> {
    let mark = |tag: &str| {
        let parsed = frame(b'1', b"");
        let bound = frame(b'2', b"");
        let closed = frame(b'3', b"");
        [parsed, bound, complete(tag), closed.clone(), closed].concat()
    };
    let rows: Vec<u8> = rows.iter().flat_map(|columns| probe_reply(columns)).collect();
    [mark("SAVEPOINT"), rows, mark("ROLLBACK"), mark("RELEASE"), ready(b'T')].concat()
}

/// A result row of the name resolution query.
pub const NAMES: [&[u8]; 8] = [
    b"617070",
    // `["pg_catalog","x"]`
    b"5b2270675f636174616c6f67222c2278225d",
    b"on",
    b"5b5d",
    b"78",
    b"5b5d",
    b"78",
    b"UTF8",
];

/// ParseComplete. Like `BOUND` and `CLOSED`, it has no body.
pub const PARSED: &[u8] = b"1\0\0\0\x04";
pub const BOUND: &[u8] = b"2\0\0\0\x04";
pub const CLOSED: &[u8] = b"3\0\0\0\x04";

/// Builds a Describe message for a prepared statement.
pub fn describe(name: &str) -> Vec<u8> {
    frame(b'D', format!("S{name}\0").as_bytes())
}
