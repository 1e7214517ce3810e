//! Fuzzes the readers of MySQL packets. None may panic, and what they accept must encode to the same meaning.
#![no_main]

use bytes::BytesMut;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::{AuthChallenge, Greeting, LoginRequest};
use writ_edge_mysql::wire::packet::{put_packet, read_packet};
use writ_edge_mysql::wire::parameters::ParameterState;
use writ_edge_mysql::wire::reply::{ColumnDefinition, ReplyReader, parse_text_row};

fn read_payload(payload: &[u8], parameter_count: u8) {
    if let Some(greeting) = Greeting::parse(payload).filter(|it| it.version.is_ascii()) {
        assert_eq!(Greeting::parse(&greeting.encode()).map(|it| it.connection_id), Some(greeting.connection_id));
    }
    if let Some(request) = LoginRequest::parse(payload) {
        let again = LoginRequest::parse(&request.encode()).expect("a valid request");
        assert_eq!((again.user, again.database), (request.user, request.database));
    }
    let _ = (AuthChallenge::parse_switch(payload), ErrorPacket::parse(payload), ColumnDefinition::parse(payload), parse_text_row(payload));
    // E1: the server must read the values that were decided.
    let read = |bytes| ParameterState::new((parameter_count % 12).into()).read_values(bytes);
    if let Some(values) = read(payload) {
        let forwarded = values.execute_packet(1);
        assert_eq!(read(&forwarded[5..]), Some(values));
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Some((&first, mut input)) = data.split_first() else { return };
    read_payload(input, first);
    let mut sequence = 0;
    let mut readers = [ReplyReader::Result, ReplyReader::Prepare];
    while let Ok(Some(packet)) = read_packet(input, sequence, 1_000) {
        let mut encoded = BytesMut::new();
        put_packet(&mut encoded, &mut sequence, &packet.payload);
        assert_eq!((&encoded[..], sequence), (&input[..packet.consumed], packet.next_sequence));
        readers.iter_mut().for_each(|reader| _ = reader.advance(&packet.payload));
        read_payload(&packet.payload, first);
        input = &input[packet.consumed..];
    }
});
