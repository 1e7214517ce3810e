//! Tests of packet framing.

use bytes::BytesMut;
use writ_edge_mysql::wire::packet::{
    FRAME_BYTES_MAX, FieldReader, Packet, PacketError, put_counted, put_packet, read_packet,
};
use writ_edge_mysql::wire::reply::duplicate_count;

#[test]
fn large_packets_are_split_and_joined() {
    for (size, frames) in
        [(0, 1), (FRAME_BYTES_MAX - 1, 1), (FRAME_BYTES_MAX, 2), (FRAME_BYTES_MAX + 1, 2)]
    {
        let payload = vec![7; size];
        let mut bytes = BytesMut::new();
        let mut sequence = 255;
        put_packet(&mut bytes, &mut sequence, &payload);
        let expected = Packet {
            payload: payload.into(),
            consumed: size + 4 * usize::from(frames),
            next_sequence: frames - 1,
        };
        assert!(read_packet(&bytes, 255, usize::MAX) == Ok(Some(expected)), "{size}");
        assert!(read_packet(&bytes[..bytes.len() - 1], 255, usize::MAX) == Ok(None), "{size}");
    }
}

#[test]
fn a_header_alone_shows_that_a_packet_is_too_large_or_out_of_order() {
    assert_eq!(read_packet(&[9, 0, 0, 0], 0, 8), Err(PacketError::TooLarge));
    assert_eq!(read_packet(&[1, 0, 0, 3], 0, 8), Err(PacketError::OutOfOrder));
}

#[test]
fn counted_strings_of_every_length_form_are_read_back() {
    for size in [0, 250, 251, 65_535, 65_536, 0x100_0000] {
        let mut bytes = Vec::new();
        put_counted(&mut bytes, &vec![1; size]);
        assert_eq!(FieldReader(&bytes).counted().map(<[u8]>::len), Some(size));
    }
}

#[test]
fn the_length_of_a_summary_is_not_read_as_its_text() {
    let text = b"Records: 2100000000  Duplicates: 3000  Warnings: 105000000";
    assert_eq!(text.len(), usize::from(b':'));

    let packet = [&[0, 0, 0, 0, 0, 0, 0, b':'][..], text].concat();
    assert_eq!(duplicate_count(&packet), Some(3000));
}
