//! Encodes and decodes messages whose type is known only from a descriptor.

use bytes::BufMut;
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage, SerializeOptions, Value};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The codec of a call whose replies have this type.
#[derive(Clone)]
pub(super) struct DynamicCodec(pub(super) MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&canonical_bytes(&message));
        Ok(())
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        DynamicMessage::decode(self.0.clone(), input)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

/// Encodes a protobuf message so that equal messages always give equal bytes.
///
/// A retried request is recognized by these bytes. The library's own encoding is not suitable,
/// because it writes maps in random order. A message's encoding is the concatenation of its fields'
/// encodings, so each field can be encoded separately.
pub(super) fn canonical_bytes(message: &DynamicMessage) -> Vec<u8> {
    let mut out = Vec::new();
    for (field, value) in message.fields() {
        // Encodes a message that has only this field.
        let encode_field = |value| {
            let mut part = DynamicMessage::new(message.descriptor());
            part.set_field(&field, value);
            part.encode_to_vec()
        };

        if let Value::Map(map) = value {
            // Encode each entry separately, so that the entries can be sorted.
            let mut encoded_entries = Vec::new();
            for entry in map.clone() {
                let single_entry_map = Value::Map([entry].into());
                encoded_entries.push(encode_field(single_entry_map));
            }
            encoded_entries.sort();
            out.extend(encoded_entries.concat());
        } else if field.kind().as_message().is_some() {
            // Nested messages can contain maps too. A single message is treated as a list of one.
            let items = value.as_list().unwrap_or(std::slice::from_ref(value));
            for nested in items.iter().filter_map(Value::as_message) {
                let nested_bytes = canonical_bytes(nested);
                prost::encoding::bytes::encode(field.number(), &nested_bytes, &mut out);
            }
        } else {
            out.extend(encode_field(value.clone()));
        }
    }

    out
}

/// Converts a reply. Fields keep their names and their default values, and all integers are numbers.
pub(super) fn to_json(message: &DynamicMessage) -> Result<serde_json::Value, Status> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false)
        .stringify_64_bit_integers(false);
    message
        .serialize_with_options(serde_json::value::Serializer, &options)
        .map_err(|error| Status::internal(error.to_string()))
}
