//! Encodes a parse tree as protobuf for the deparser, in one pass.
//!
//! The `pg_query` crate's encoder measures each node again for each of its ancestors, so a chain of
//! two thousand operators took seconds. This encoder fills in each length after it has written the
//! message.

use pg_query::{NodeEnum, protobuf as pb};

// Protobuf's wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
/// The fixed size of an encoded length, in bytes. This is the most that a decoder accepts.
const LENGTH_PREFIX_BYTES: usize = 5;

/// A node, or a tree of them.
pub(crate) trait Message {
    /// Appends the message's fields to `out`.
    fn write(&self, out: &mut Vec<u8>);
}

trait EncodeField {
    /// Appends the field with its field number, unless it has the default value.
    fn put(&self, number: u32, out: &mut Vec<u8>);
}

include!(concat!(env!("OUT_DIR"), "/encode.rs"));

fn write_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn write_field_key(number: u32, wire_type: u64, out: &mut Vec<u8>) {
    write_varint(u64::from(number) << 3 | wire_type, out);
}

fn write_nested_message(number: u32, message: &dyn Message, out: &mut Vec<u8>) {
    write_field_key(number, LENGTH_DELIMITED, out);
    let at = out.len();
    out.extend_from_slice(&[0x80, 0x80, 0x80, 0x80, 0]);
    message.write(out);
    let length = out.len() - at - LENGTH_PREFIX_BYTES;
    for (place, byte) in out[at..at + LENGTH_PREFIX_BYTES].iter_mut().enumerate() {
        *byte |= (length >> (7 * place)) as u8 & 0x7f;
    }
}

impl Message for pb::Node {
    fn write(&self, out: &mut Vec<u8>) {
        if let Some((number, node)) = self.node.as_ref().map(variant) {
            write_nested_message(number, node, out);
        }
    }
}

impl Message for pb::AConst {
    fn write(&self, out: &mut Vec<u8>) {
        use pb::a_const::Val;
        let Self { isnull, location, val } = self;
        match val {
            Some(Val::Ival(value)) => write_nested_message(1, value, out),
            Some(Val::Fval(value)) => write_nested_message(2, value, out),
            Some(Val::Boolval(value)) => write_nested_message(3, value, out),
            Some(Val::Sval(value)) => write_nested_message(4, value, out),
            Some(Val::Bsval(value)) => write_nested_message(5, value, out),
            None => {}
        }
        isnull.put(10, out);
        location.put(11, out);
    }
}

impl<M: Message> Message for Box<M> {
    fn write(&self, out: &mut Vec<u8>) {
        M::write(self, out);
    }
}

impl<M: Message> EncodeField for Option<M> {
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        if let Some(message) = self {
            write_nested_message(number, message, out);
        }
    }
}

impl<M: Message> EncodeField for Vec<M> {
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        for message in self {
            write_nested_message(number, message, out);
        }
    }
}

impl EncodeField for Vec<u64> {
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        for value in self {
            write_field_key(number, VARINT, out);
            write_varint(*value, out);
        }
    }
}

impl EncodeField for String {
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        if !self.is_empty() {
            write_field_key(number, LENGTH_DELIMITED, out);
            write_varint(self.len() as u64, out);
            out.extend_from_slice(self.as_bytes());
        }
    }
}

impl EncodeField for f64 {
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        write_field_key(number, FIXED_64, out);
        out.extend_from_slice(&self.to_le_bytes());
    }
}

macro_rules! integers {
    ($($sort:ty),*) => { $(
        impl EncodeField for $sort {
            fn put(&self, number: u32, out: &mut Vec<u8>) {
                // A negative value is written with all 64 bits.
                let value = *self as u64;
                if value != 0 {
                    write_field_key(number, VARINT, out);
                    write_varint(value, out);
                }
            }
        }
    )* };
}
integers!(bool, i32, u32, i64, u64);
