//! The client/server protocol of MySQL and MariaDB, as far as the edge offers it.
//!
//! Source: "Client/Server Protocol" in the MySQL source documentation, and in the MariaDB knowledge base.

pub mod error;
pub mod handshake;
pub mod packet;
pub mod parameters;
pub mod reply;

/// The first bytes of the commands that the edge accepts.
#[allow(missing_docs)]
pub mod command {
    pub const QUIT: u8 = 0x01;
    pub const INIT_DB: u8 = 0x02;
    pub const QUERY: u8 = 0x03;
    pub const PING: u8 = 0x0e;
    pub const STMT_PREPARE: u8 = 0x16;
    pub const STMT_EXECUTE: u8 = 0x17;
    pub const STMT_SEND_LONG_DATA: u8 = 0x18;
    pub const STMT_CLOSE: u8 = 0x19;
    pub const STMT_RESET: u8 = 0x1a;
    pub const SET_OPTION: u8 = 0x1b;
    pub const RESET_CONNECTION: u8 = 0x1f;
}
