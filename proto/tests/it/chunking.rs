//! Tests of splitting and reassembling large messages.

use prost::Message;
use writ_proto::chunking::{
    CHUNK_BYTES_MAX, ChunkAssembler, UNCHUNKED_BYTES_MAX, split_into_chunks,
};
use writ_proto::v1;
use writ_proto::v1::control_to_edge::Message as ToEdge;

fn snapshot(bytes: usize) -> v1::ControlToEdge {
    let resource = v1::KeyedResource { key: "policies".into(), resource: vec![7; bytes] };
    let snapshot = v1::Snapshot { signed: None, resources: vec![resource] };
    v1::ControlToEdge { message: Some(ToEdge::Snapshot(snapshot)) }
}

#[test]
fn messages_of_any_size_survive_chunking_and_reassembly() {
    assert_eq!(split_into_chunks(snapshot(1_000)), [snapshot(1_000)], "small ones go as they are");
    for bytes in [UNCHUNKED_BYTES_MAX, CHUNK_BYTES_MAX, 3 * CHUNK_BYTES_MAX] {
        assert_round_trip(&snapshot(bytes));
    }
}

fn assert_round_trip(large: &v1::ControlToEdge) {
    let parts = split_into_chunks(large.clone());
    assert!(parts.iter().all(|part| part.encoded_len() < CHUNK_BYTES_MAX + 100));
    let mut joined = ChunkAssembler::default();
    let mut whole = Vec::new();
    for part in parts {
        let Some(ToEdge::Chunk(part)) = part.message else { panic!("a large one is in parts") };
        whole.extend(joined.add(&part).expect("joined"));
    }
    assert_eq!(whole, std::slice::from_ref(large));
}

#[test]
fn a_chunk_nested_in_a_chunk_is_rejected() {
    let inner = v1::ControlToEdge { message: Some(ToEdge::Chunk(v1::Chunk::default())) };
    let part = v1::Chunk { bytes: inner.encode_to_vec().into(), is_last: true };
    assert!(ChunkAssembler::default().add(&part).is_err());
}
